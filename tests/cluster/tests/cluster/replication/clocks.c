// Preloaded into a node: adds an hour to its system clock while the file $CLOCKS_AHEAD/<pid> exists, and always if
// $CLOCKS_AHEAD/new existed when it started.
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int is_always_ahead;

__attribute__((constructor)) static void start(void) {
    char path[4096];
    snprintf(path, sizeof path, "%s/new", getenv("CLOCKS_AHEAD"));
    is_always_ahead = access(path, F_OK) == 0;
}

int clock_gettime(clockid_t id, struct timespec *time) {
    int result = (int)syscall(SYS_clock_gettime, id, time);
    if (result == 0 && id == CLOCK_REALTIME) {
        int saved = errno;
        char path[4096];
        snprintf(path, sizeof path, "%s/%d", getenv("CLOCKS_AHEAD"), getpid());
        if (is_always_ahead || access(path, F_OK) == 0) time->tv_sec += 3600;
        errno = saved;
    }
    return result;
}
