// A library for LD_PRELOAD that gives a member the bad machine which these variables describe:
//
//   FAULT_CLOCK_AHEAD_S=N  the wall clock is ahead by N seconds
//   FAULT_SYNC_MS=N        each fdatasync takes N ms longer
//   FAULT_STALL_BY=PATH    each fdatasync waits while this file exists
//   FAULT_SEND_MS=N        each write to a peer takes N ms longer
//   FAULT_CUT_BY=PATH      all connections with peers fail while this file exists
//
// CLIENT_PORT names the member's port for clients. All other TCP connections are with peers.
//
// The functions make their system calls directly, because dlsym allocates, and an allocator may
// read the clock.
#define _GNU_SOURCE
#include <errno.h>
#include <netinet/in.h>
#include <stdbool.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

static int number(const char *name) {
    const char *text = getenv(name);
    return text ? atoi(text) : 0;
}

static void delay(const char *name) {
    if (number(name) > 0) {
        usleep(1000 * number(name));
    }
}

static bool is_with_peer(int file) {
    struct sockaddr_in own;
    socklen_t length = sizeof own;
    return getsockname(file, (struct sockaddr *)&own, &length) == 0 && own.sin_family == AF_INET &&
           ntohs(own.sin_port) != number("CLIENT_PORT");
}

static bool is_cut(int file) {
    const char *path = getenv("FAULT_CUT_BY");
    if (!path || !is_with_peer(file) || access(path, F_OK) != 0) {
        return false;
    }
    errno = ECONNRESET;
    return true;
}

static bool can_send(int file) {
    if (is_with_peer(file)) {
        delay("FAULT_SEND_MS");
    }
    return !is_cut(file);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && clock == CLOCK_REALTIME) {
        now->tv_sec += number("FAULT_CLOCK_AHEAD_S");
    }
    return result;
}

int fdatasync(int file) {
    delay("FAULT_SYNC_MS");
    const char *path = getenv("FAULT_STALL_BY");
    while (path && access(path, F_OK) == 0) {
        usleep(10000);
    }
    return syscall(SYS_fdatasync, file);
}

ssize_t recv(int file, void *bytes, size_t length, int flags) {
    return is_cut(file) ? -1 : syscall(SYS_recvfrom, file, bytes, length, flags, NULL, NULL);
}

ssize_t send(int file, const void *bytes, size_t length, int flags) {
    return can_send(file) ? syscall(SYS_sendto, file, bytes, length, flags, NULL, 0) : -1;
}

ssize_t writev(int file, const struct iovec *pieces, int count) {
    return can_send(file) ? syscall(SYS_writev, file, pieces, count) : -1;
}
