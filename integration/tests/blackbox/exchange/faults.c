// A library for LD_PRELOAD that gives a program the faults which these variables name:
//
//   FAULT_CRASH_AT=N        SIGKILL instead of the Nth rename
//   FAULT_NO_LINK_COUNT     all files have a link count of 0
//   FAULT_NO_DIRECTORY_SYNC fsync of a directory fails with EINVAL
//   FAULT_UNREADABLE=PATH   this directory cannot be opened, as with the mode 0733
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

int rename(const char *from, const char *to) {
    static atomic_int count;
    const char *last = getenv("FAULT_CRASH_AT");
    if (last && ++count == atoi(last)) {
        raise(SIGKILL);
    }
    return REAL(rename)(from, to);
}

int statx(int directory, const char *path, int flags, unsigned mask, struct statx *about) {
    int result = REAL(statx)(directory, path, flags, mask, about);
    if (result == 0 && getenv("FAULT_NO_LINK_COUNT")) {
        about->stx_nlink = 0;
    }
    return result;
}

int fsync(int file) {
    struct stat about;
    if (getenv("FAULT_NO_DIRECTORY_SYNC") && fstat(file, &about) == 0 && S_ISDIR(about.st_mode)) {
        errno = EINVAL;
        return -1;
    }
    return REAL(fsync)(file);
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int has_mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE;
    mode_t mode = has_mode ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    const char *unreadable = getenv("FAULT_UNREADABLE");
    struct stat one, other;
    if (unreadable && !has_mode && stat(unreadable, &one) == 0 && stat(path, &other) == 0 &&
        one.st_dev == other.st_dev && one.st_ino == other.st_ino) {
        errno = EACCES;
        return -1;
    }
    return REAL(open64)(path, flags, mode);
}
