/* Preloaded into a node, to give it a clock and a disk that the test controls. Monotonic time stays as it is.
 *
 * MACHINE_CONTROLS names a file with a `struct controls`, which the test changes while the node runs.
 * MACHINE_LEAK_BYTES makes the node lose so much memory with each connection, which the soak test must notice. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

struct controls {
    int64_t clock_ahead_s;
    int64_t sync_delay_ms;
};

static const volatile struct controls *controls;
static size_t leak_bytes;
static void *volatile leaked;
static int (*real_clock_gettime)(clockid_t, struct timespec *);

__attribute__((constructor)) static void begin(void) {
    int file = open(getenv("MACHINE_CONTROLS"), O_RDONLY);
    controls = mmap(NULL, sizeof *controls, PROT_READ, MAP_SHARED, file, 0);
    if (controls == MAP_FAILED) {
        perror("MACHINE_CONTROLS");
        abort();
    }
    close(file);
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    const char *leak = getenv("MACHINE_LEAK_BYTES");
    leak_bytes = leak ? strtoul(leak, NULL, 10) : 0;
}

int accept4(int listener, void *address, void *length, int flags) {
    int connection = syscall(SYS_accept4, listener, address, length, flags);
    if (connection >= 0 && leak_bytes && (leaked = malloc(leak_bytes)))
        memset(leaked, 1, leak_bytes);
    return connection;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = real_clock_gettime(clock, time);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE))
        time->tv_sec += controls->clock_ahead_s;
    return result;
}

static int sync_slowly(long call, int file) {
    for (int64_t waited_ms = 0; waited_ms < controls->sync_delay_ms; waited_ms += 10)
        usleep(10 * 1000);
    return syscall(call, file);
}

int fsync(int file) { return sync_slowly(SYS_fsync, file); }

int fdatasync(int file) { return sync_slowly(SYS_fdatasync, file); }
