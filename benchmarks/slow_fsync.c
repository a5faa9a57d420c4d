/* A library for LD_PRELOAD that delays and counts fsyncs, and times the main thread's event loop.
 * slow_fsync.py builds it, and shares the struct below with it through the file SLOW_FSYNC_FILE. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_S 1000000000

static struct {
    _Atomic int64_t delay_ns, fsyncs, longest_step_ns, longest_fsync_in_step_ns;
} *shared;

static int (*next_fsync)(int);
static int (*next_fdatasync)(int);
static int (*next_epoll_wait)(int, struct epoll_event *, int, int);

/* A step is the time between two calls of epoll_wait in the main thread. */
static _Thread_local int is_main_thread;
static int64_t step_began_ns;
static int64_t fsync_in_step_ns;

__attribute__((constructor)) static void load(void) {
    next_fsync = dlsym(RTLD_NEXT, "fsync");
    next_fdatasync = dlsym(RTLD_NEXT, "fdatasync");
    next_epoll_wait = dlsym(RTLD_NEXT, "epoll_wait");
    is_main_thread = 1;
    const char *path = getenv("SLOW_FSYNC_FILE");
    int fd = path ? open(path, O_RDWR) : -1;
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (shared == MAP_FAILED) {
        perror("cannot map SLOW_FSYNC_FILE");
        _exit(1);
    }
    close(fd);
}

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * NS_PER_S + now.tv_nsec;
}

static int delayed(int (*flush)(int), int fd) {
    int64_t began_ns = now_ns();
    int64_t delay_ns = shared->delay_ns;
    struct timespec left = {delay_ns / NS_PER_S, delay_ns % NS_PER_S};
    while (delay_ns > 0 && nanosleep(&left, &left) != 0 && errno == EINTR) {
    }
    int result = flush(fd);
    shared->fsyncs++;
    if (is_main_thread) {
        fsync_in_step_ns += now_ns() - began_ns;
    }
    return result;
}

int fsync(int fd) { return delayed(next_fsync, fd); }

int fdatasync(int fd) { return delayed(next_fdatasync, fd); }

static void raise_to(_Atomic int64_t *maximum, int64_t value) {
    if (value > *maximum) {
        *maximum = value;
    }
}

int epoll_wait(int fd, struct epoll_event *events, int count, int timeout_ms) {
    if (!is_main_thread) {
        return next_epoll_wait(fd, events, count, timeout_ms);
    }
    if (step_began_ns != 0) {
        raise_to(&shared->longest_step_ns, now_ns() - step_began_ns);
        raise_to(&shared->longest_fsync_in_step_ns, fsync_in_step_ns);
    }
    int result = next_epoll_wait(fd, events, count, timeout_ms);
    step_began_ns = now_ns();
    fsync_in_step_ns = 0;
    return result;
}
