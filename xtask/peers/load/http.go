package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
)

// httpCluster uses sqlrep's HTTP API. Each client keeps one connection open and does as little work
// per request as possible.
type httpCluster struct {
	address string
	opened  []client
}

// leader asks a node for the leader's address.
func leader(address string) (string, error) {
	response, err := http.Get("http://" + address + "/nodes?ver=2")
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	var told struct {
		Nodes []struct {
			Address string `json:"api_addr"`
			Leader  bool   `json:"leader"`
		} `json:"nodes"`
	}
	if err := json.NewDecoder(response.Body).Decode(&told); err != nil {
		return "", err
	}
	for _, node := range told.Nodes {
		if node.Leader {
			return strings.TrimPrefix(node.Address, "http://"), nil
		}
	}
	return "", errors.New("nobody leads")
}

func (cluster *httpCluster) prepare() error {
	first, err := cluster.client(0)
	if err != nil {
		return err
	}
	for _, statement := range tables {
		if err := first.(*connection).post("/db/execute", fmt.Sprintf("[%q]", statement)); err != nil {
			return err
		}
	}
	return nil
}

func (cluster *httpCluster) client(number int) (client, error) {
	for number >= len(cluster.opened) {
		socket, err := net.Dial("tcp", cluster.address)
		if err != nil {
			return nil, err
		}
		cluster.opened = append(cluster.opened, &connection{socket, bufio.NewReader(socket)})
	}
	return cluster.opened[number], nil
}

type connection struct {
	socket   net.Conn
	response *bufio.Reader
}

// post fails unless every statement has succeeded.
func (connection *connection) post(path, body string) error {
	_, err := connection.call(path, body)
	return err
}

// call is like post, and also returns the body of the response, even if a statement has failed.
func (connection *connection) call(path, body string) ([]byte, error) {
	const request = "POST %s HTTP/1.1\r\nhost: peers\r\ncontent-type: application/json\r\ncontent-length: %d\r\n\r\n%s"
	if _, err := fmt.Fprintf(connection.socket, request, path, len(body), body); err != nil {
		return nil, err
	}
	status, err := connection.response.ReadString('\n')
	if err != nil {
		return nil, err
	}
	length := 0
	for {
		line, err := connection.response.ReadString('\n')
		if err != nil {
			return nil, err
		}
		if line == "\r\n" {
			break
		}
		if name, value, _ := strings.Cut(line, ":"); strings.EqualFold(name, "content-length") {
			if length, err = strconv.Atoi(strings.TrimSpace(value)); err != nil {
				return nil, err
			}
		}
	}
	told := make([]byte, length)
	if _, err := io.ReadFull(connection.response, told); err != nil {
		return nil, err
	}
	if !strings.Contains(status, " 200 ") || bytes.Contains(told, []byte(`"error"`)) {
		return told, fmt.Errorf("%s: %s", strings.TrimSpace(status), told)
	}
	return told, nil
}

func (connection *connection) insert(text string) error {
	return connection.post("/db/execute", fmt.Sprintf(`[["%s","%s"]]`, insertRow, text))
}

func (connection *connection) update(text string, id int64) error {
	return connection.post("/db/execute", fmt.Sprintf(`[["%s","%s",%d]]`, updateRow, text, id))
}

func (connection *connection) transaction(texts []string) error {
	var body strings.Builder
	for at, text := range texts {
		fmt.Fprintf(&body, `%c["%s","%s"]`, "[,"[min(at, 1)], insertRow, text)
	}
	return connection.post("/db/execute?transaction", body.String()+"]")
}

func (connection *connection) read(id int64) error {
	return connection.post("/db/query?level=weak", fmt.Sprintf(`[["%s",%d]]`, selectRow, id))
}
