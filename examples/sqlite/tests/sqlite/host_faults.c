/* Fails the opens and reads of files named `victim`, as the file `victim.fault` says: "ERRNO SKIPPED FAILED". */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

static int fails(const char *path) {
    const char *name = strrchr(path, '/');
    if (!name || strcmp(name, "/victim")) return 0;
    char plan[4200];
    snprintf(plan, sizeof plan, "%s.fault", path);
    FILE *file = fopen(plan, "r+");
    int code, skipped, failed;
    if (!file) return 0;
    if (fscanf(file, "%d %d %d", &code, &skipped, &failed) != 3) skipped = failed = 0;
    int is_hit = skipped == 0 && failed > 0;
    rewind(file);
    fprintf(file, "%d %9d %9d", code, skipped - (skipped > 0), failed - is_hit);
    fclose(file);
    if (is_hit) errno = code;
    return is_hit;
}

static int read_fails(int descriptor) {
    char link[64], path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    return readlink(link, path, sizeof path - 1) > 0 && fails(path);
}

#define OPEN(name)                                                                       \
    int name(const char *path, int flags, int mode) {                                    \
        int (*next)(const char *, int, int) = dlsym(RTLD_NEXT, #name);                   \
        return fails(path) ? -1 : next(path, flags, mode);                               \
    }
#define READ(name, position)                                                             \
    ssize_t name(int descriptor, void *buffer, size_t bytes, position offset) {          \
        ssize_t (*next)(int, void *, size_t, position) = dlsym(RTLD_NEXT, #name);        \
        return read_fails(descriptor) ? -1 : next(descriptor, buffer, bytes, offset);    \
    }
OPEN(open)
OPEN(open64)
READ(pread, off_t)
READ(pread64, off64_t)
