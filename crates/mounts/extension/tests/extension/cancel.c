// Cancels a thread inside the library's wrapper of open().

#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>

static void *run(void *unused) {
    pthread_cancel(pthread_self());
    open("/dev/null", O_RDONLY);
    return unused;
}

int main(void) {
    pthread_t thread;
    void *result;
    if (pthread_create(&thread, NULL, run, NULL) || pthread_join(thread, &result)) {
        return 1;
    }
    puts(result == PTHREAD_CANCELED ? "cancelled" : "finished");
}
