/* Moves the wall clock of a process by what a file says, at any time, and the time since the boot with it, as if the
   machine had slept; monotonic time is left alone.

   Preloaded into every process of a cluster, so that all of them see each step at once. The file, named by MOVED_CLOCK,
   has two numbers of 64 bits: by how many nanoseconds the clock is ahead, and, unless it is 0, the moment at which it
   is frozen. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define SECOND 1000000000LL

typedef int clock_function(clockid_t, struct timespec *);

static clock_function *real_clock;
static volatile int64_t *moved;

__attribute__((constructor)) static void begin(void) {
    int file = open(getenv("MOVED_CLOCK"), O_RDONLY | O_CLOEXEC);
    void *found = mmap(NULL, 2 * sizeof(int64_t), PROT_READ, MAP_SHARED, file, 0);
    if (found == MAP_FAILED) {
        perror("MOVED_CLOCK");
        abort();
    }
    close(file);
    moved = found;
}

static int64_t nanoseconds(const struct timespec *time) { return time->tv_sec * SECOND + time->tv_nsec; }

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (!real_clock) real_clock = (clock_function *)dlsym(RTLD_NEXT, "clock_gettime");
    int failed = real_clock(clock, now);
    if (failed || !moved || (clock != CLOCK_REALTIME && clock != CLOCK_REALTIME_COARSE && clock != CLOCK_BOOTTIME))
        return failed;
    struct timespec wall;
    real_clock(CLOCK_REALTIME, &wall);
    int64_t still = moved[1];
    int64_t shown = nanoseconds(now) + (still ? still - nanoseconds(&wall) : moved[0]);
    now->tv_sec = shown / SECOND;
    now->tv_nsec = shown % SECOND;
    return 0;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
    struct timespec found;
    (void)zone;
    clock_gettime(CLOCK_REALTIME, &found);
    now->tv_sec = found.tv_sec;
    now->tv_usec = found.tv_nsec / 1000;
    return 0;
}

time_t time(time_t *now) {
    struct timespec found;
    clock_gettime(CLOCK_REALTIME, &found);
    if (now) *now = found.tv_sec;
    return found.tv_sec;
}
