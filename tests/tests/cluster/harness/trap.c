/* A preloaded library that stops a node at the point that TRAP names. See trap.rs. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static atomic_bool has_stopped;

static int is_armed(const char *name) { return !has_stopped && !strcmp(getenv("TRAP"), name); }

static void stop(void) {
    if (!atomic_exchange(&has_stopped, 1)) raise(SIGSTOP);
}

static int contains(const void *bytes, size_t length, const char *text) {
    return memmem(bytes, length, text, strlen(text)) != NULL;
}

static void inspect_log_line(const void *bytes, size_t length) {
    if (is_armed("Opened") && contains(bytes, length, "log to replay")) stop();
    if (is_armed("Replay") && contains(bytes, length, "replaying the log")) {
        /* The applier logs its progress before an entry if a second has passed. Delaying each
         * message therefore makes the applier log the next entry too. */
        if (contains(bytes, length, "applied=3")) stop();
        else usleep(1100 * 1000);
    }
}

/* The thread that logs a line only copies it to the queue of the logging thread. */
void *memcpy(void *to, const void *from, size_t length) {
    int is_line = length > 40 && length < 1024 && ((const char *)from)[length - 1] == '\n';
    if (is_line) inspect_log_line(from, length);
    return memmove(to, from, length);
}

static int path_contains(int fd, const char *text) {
    char link[32], path[4096];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path);
    return length > 0 && contains(path, length, text);
}

/* Blocks an access to a file in the test's directory for as long as the trap's file exists. */
static void hang(int fd) {
    if (!is_armed("Hang") || !path_contains(fd, getenv("TRAP_DIRECTORY"))) return;
    while (access(getenv("TRAP_FILE"), F_OK) == 0) usleep(20 * 1000);
}

int fsync(int fd) {
    hang(fd);
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    hang(fd);
    return syscall(SYS_fdatasync, fd);
}

ssize_t pread64(int fd, void *bytes, size_t length, off64_t offset) {
    hang(fd);
    ssize_t (*next)(int, void *, size_t, off64_t) = dlsym(RTLD_NEXT, "pread64");
    return next(fd, bytes, length, offset);
}

ssize_t pwrite64(int fd, const void *bytes, size_t length, off64_t offset) {
    hang(fd);
    if (offset >= 1 << 20 && is_armed("Snapshot") && path_contains(fd, "/main.db")) stop();
    ssize_t (*next)(int, const void *, size_t, off64_t) = dlsym(RTLD_NEXT, "pwrite64");
    ssize_t written = next(fd, bytes, length, offset);
    /* The test creates the file again for each pause. */
    if (is_armed("Append") && contains(bytes, length, getenv("TRAP_MARK")) &&
        path_contains(fd, ".seg") && unlink(getenv("TRAP_FILE")) == 0)
        raise(SIGSTOP);
    return written;
}
