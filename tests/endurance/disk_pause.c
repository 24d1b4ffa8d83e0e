/* A preloaded library that holds a node's syncs while its working directory has the file
 * `disk-paused`. It creates `sync-held` to show that a sync had to wait. See disk_pauses.py. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <unistd.h>

static int sync_after_pause(const char *name, int descriptor) {
    if (access("disk-paused", F_OK) == 0) {
        close(open("sync-held", O_CREAT | O_WRONLY | O_CLOEXEC, 0600));
        while (access("disk-paused", F_OK) == 0) usleep(10 * 1000);
    }
    int (*original)(int) = dlsym(RTLD_NEXT, name);
    return original(descriptor);
}

int fsync(int descriptor) { return sync_after_pause("fsync", descriptor); }

int fdatasync(int descriptor) { return sync_after_pause("fdatasync", descriptor); }
