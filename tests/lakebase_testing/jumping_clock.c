/* Preloaded into the processes of a test, to shift their clocks (jumping_clock.py).
 *
 * The file OFFSETS has two numbers of seconds: for the time of day, and for the uptime. Only page servers get the second: the
 * other programs give deadlines in uptime to the kernel, which knows nothing of the shift.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static const volatile int64_t *offsets;
static int (*real_clock)(clockid_t, struct timespec *);
static bool is_page_server;

[[gnu::constructor]] static void begin(int count, char **arguments)
{
    /* Plain system calls: in PostgreSQL, liblakebase_vfs.so has the functions of these names, and has not started yet. */
    long file = syscall(SYS_openat, AT_FDCWD, OFFSETS, O_RDONLY);
    offsets = (void *) syscall(SYS_mmap, NULL, 2 * sizeof *offsets, PROT_READ, MAP_SHARED, file, 0L);
    if (offsets == MAP_FAILED)
        abort();
    syscall(SYS_close, file);
    is_page_server = count > 1 && strcmp(arguments[1], "pageserver") == 0;
    real_clock = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *now)
{
    if (real_clock == NULL)
        return syscall(SYS_clock_gettime, clock, now);
    int result = real_clock(clock, now);
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)
        now->tv_sec += offsets[0];
    else if (is_page_server && (clock == CLOCK_MONOTONIC || clock == CLOCK_BOOTTIME))
        now->tv_sec += offsets[1];
    return result;
}

int gettimeofday(struct timeval *now, void *zone)
{
    struct timespec exact;
    int result = clock_gettime(CLOCK_REALTIME, &exact);
    TIMESPEC_TO_TIMEVAL(now, &exact);
    return result;
}

time_t time(time_t *copy)
{
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    if (copy != NULL)
        *copy = exact.tv_sec;
    return exact.tv_sec;
}
