// A fake Google Cloud Storage server. The argument is the port.
//
// fake-gcs-server handles the requests of Google's client library, which Litestream uses. In the
// S3-like XML API, it accepts uploads only through signed URLs, so this wrapper rewrites uploads
// into that form. The wrapper also adds two features that are missing for those uploads: the ETag,
// and the precondition that the object doesn't exist yet.
package main

import (
	"log"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"sync"

	"github.com/fsouza/fake-gcs-server/fakestorage"
)

func main() {
	// Handle SIGINT explicitly: in a background job of a shell, Go would keep ignoring it.
	interrupted := make(chan os.Signal, 1)
	signal.Notify(interrupted, os.Interrupt)
	go func() {
		<-interrupted
		os.Exit(0)
	}()
	address := "127.0.0.1:" + os.Args[1]
	storage, err := fakestorage.NewServerWithOptions(fakestorage.Options{NoListener: true, Scheme: "http", PublicHost: address})
	if err != nil {
		log.Fatal(err)
	}
	storage.CreateBucketWithOpts(fakestorage.CreateBucketOpts{Name: "bucket"})
	var uploads sync.Mutex
	log.Fatal(http.ListenAndServe(address, http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		name, isObject := strings.CutPrefix(request.URL.Path, "/bucket/")
		if isObject && request.Method == http.MethodPut {
			uploads.Lock()
			defer uploads.Unlock()
			if _, err := storage.GetObject("bucket", name); err == nil && request.Header.Get("x-goog-if-generation-match") == "0" {
				response.WriteHeader(http.StatusPreconditionFailed)
				return
			}
			response.Header().Set("ETag", "any")
			request.URL.RawQuery = "X-Goog-Algorithm=none"
		}
		storage.HTTPHandler().ServeHTTP(response, request)
	})))
}
