/* A preloaded library that runs the threads of several processes one at a time, on a virtual clock.
 *
 * A thread keeps the turn until it would block. The turn then goes to the next thread that can run, in a fixed
 * order. The clock moves only when the workload moves it, when a thread spins, or when no thread can run. Random
 * bytes come from a seed. So batch sizes, timers and elections are the same in every run.
 *
 * Only the thread with the turn touches `world`. A blocking call that is not replaced here keeps the turn: that is
 * right for disk I/O, and hangs if the call waits for another thread.
 *
 * profiles.py leaves out the cost of this library and of libc's `syscall`. So all system calls here go through
 * `syscall`, and `Tally` counts those that the program would have made.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/futex.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>
#include <valgrind/callgrind.h>

#define SECOND 1000000000LL
#define NEVER INT64_MAX
#define WALL_OFFSET (1800000000 * SECOND)
#define SPIN_NS 5000  /* the duration of a call that does not wait, so that a loop of them ends */
#define SPINS_MAX 64  /* of such calls in one turn */
#define THREADS_MAX 1024
#define PROCESSES_MAX 16
#define BUCKETS 1021
#define REAL(name) ({ static void *found; (__typeof__(&name))(found ?: (found = find(#name))); })

enum State { ENDED, READY, WAITING, POLLING };
enum Order { INSTRUMENT = 1, BEGIN, END };

typedef struct {
    int has_turn, process, spins;
    int is_grpcs; /* gRPC's idle threads wake at random times, so their timers wait while callgrind counts */
    enum State state;
    const void *address; /* WAITING: for a wake-up at this address */
    int64_t deadline, parked_at;
    void *(*start)(void *), *argument;
} Thread;

typedef struct { int64_t system_calls, wakeups; } Tally;

static struct World {
    int64_t now, grain, turns;
    int threads;
    enum Order order;
    Tally dumped[PROCESSES_MAX];
    Thread thread[THREADS_MAX];
} *world;

static __thread __attribute__((tls_model("initial-exec"))) Thread *me; /* NULL: all calls pass through */
static pthread_t handles[THREADS_MAX]; /* of this process's threads */
static pthread_key_t ending;
static int is_counted, waiters[BUCKETS];
static enum Order obeyed;
static Tally tally;
static uint64_t seed;
static int64_t pace, paced_to;

/* Without the version, some releases of glibc return condition variables with an obsolete layout. */
static void *find(const char *name) { return dlvsym(RTLD_NEXT, name, "GLIBC_2.3.2") ?: dlsym(RTLD_NEXT, name); }
static void die(const char *reason) { fprintf(stderr, "lockstep: %s\n", reason); _exit(1); }
static int fail(int code) { errno = code; return -1; }

/* Turns */

static Thread *next_thread(void) {
    for (;;) {
        int64_t earliest = NEVER;
        Thread *one = me;
        do {
            if (++one == world->thread + world->threads) one = world->thread;
            if (one->state == ENDED) continue;
            int64_t deadline = one->is_grpcs && world->order == BEGIN ? NEVER : one->deadline;
            if (one->state == READY || deadline <= world->now) return one;
            if (one->state == POLLING && one->parked_at != world->turns) return one;
            if (deadline < earliest) earliest = deadline;
        } while (one != me);
        if (earliest == NEVER) die("all threads wait forever");
        world->now = (earliest + world->grain - 1) / world->grain * world->grain;
    }
}

static void pass_turn(void) {
    Thread *next = next_thread();
    me->has_turn = 0;
    __atomic_store_n(&next->has_turn, 1, __ATOMIC_RELEASE);
    if (next != me) REAL(syscall)(SYS_futex, &next->has_turn, FUTEX_WAKE, 1);
}

static void await_turn(void) {
    while (!__atomic_load_n(&me->has_turn, __ATOMIC_ACQUIRE))
        REAL(syscall)(SYS_futex, &me->has_turn, FUTEX_WAIT, 0, NULL);
    me->spins = 0;
    if (!is_counted || obeyed == world->order) return;
    switch (obeyed = world->order) {
    case INSTRUMENT: CALLGRIND_START_INSTRUMENTATION; break;
    case BEGIN: CALLGRIND_DUMP_STATS; tally = (Tally){0}; break; /* ZERO_STATS would keep the system calls */
    case END: CALLGRIND_DUMP_STATS; world->dumped[me->process] = tally; break;
    }
}

/* `has_worked`: the program has run in this turn, so polling threads must look again. Returns whether it was woken. */
static int park(enum State state, int64_t deadline, int has_worked) {
    int saved = errno;
    me->state = state, me->deadline = deadline, me->parked_at = world->turns += has_worked;
    pass_turn();
    await_turn();
    int is_woken = me->state == READY;
    me->state = READY, errno = saved;
    return is_woken;
}

static int wait_at(const void *address, int64_t deadline) {
    tally.system_calls++, tally.wakeups++;
    if (deadline <= world->now) world->now += SPIN_NS;
    me->address = address;
    waiters[(uintptr_t)address % BUCKETS]++;
    int is_woken = park(WAITING, deadline, 1);
    waiters[(uintptr_t)address % BUCKETS]--;
    me->address = NULL;
    return is_woken;
}

static int wake_at(const void *address, int most) {
    int woken = 0;
    if (!waiters[(uintptr_t)address % BUCKETS]) return 0;
    for (Thread *one = world->thread; one < world->thread + world->threads && woken < most; one++)
        if (one->state == WAITING && one->address == address && one->process == me->process)
            one->state = READY, woken++;
    return woken;
}

/* Follows a failed attempt. Returns whether to try again. */
static int poll_again(int attempts, int64_t deadline) {
    if (deadline > world->now) {
        tally.wakeups += attempts == 0;
        park(POLLING, deadline, attempts == 0);
        return 1;
    }
    if (attempts == 0) {
        world->now += SPIN_NS;
        if (++me->spins == SPINS_MAX) park(READY, NEVER, 1);
    }
    return 0;
}

/* Time and random bytes */

static int64_t ns_of(const struct timespec *time) {
    return !time || time->tv_sec > NEVER / SECOND / 2 ? NEVER : time->tv_sec * SECOND + time->tv_nsec;
}
static int64_t after(const struct timespec *time) { return ns_of(time) == NEVER ? NEVER : world->now + ns_of(time); }
static int64_t after_ms(int ms) { return ms < 0 ? NEVER : world->now + ms * 1000000LL; }
/* The size of a time tells which clock it is from. */
static int64_t at(const struct timespec *time) {
    int64_t ns = ns_of(time);
    return ns != NEVER && ns >= WALL_OFFSET ? ns - WALL_OFFSET : ns;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!me) return REAL(clock_gettime)(clock, time);
    int64_t ns = world->now + (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE ? WALL_OFFSET : 0);
    *time = (struct timespec){ns / SECOND, ns % SECOND};
    return 0;
}
int gettimeofday(struct timeval *time, void *zone) {
    if (!me) return REAL(gettimeofday)(time, zone);
    *time = (struct timeval){(world->now + WALL_OFFSET) / SECOND, world->now % SECOND / 1000};
    return 0;
}
time_t time(time_t *copy) {
    time_t seconds = me ? (world->now + WALL_OFFSET) / SECOND : REAL(time)(NULL);
    return copy ? *copy = seconds : seconds;
}
int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    if (!me) return REAL(clock_nanosleep)(clock, flags, time, left);
    return wait_at(NULL, flags & TIMER_ABSTIME ? at(time) : after(time));
}
int nanosleep(const struct timespec *time, struct timespec *left) {
    return me ? wait_at(NULL, after(time)) : REAL(nanosleep)(time, left);
}
int usleep(useconds_t us) { return me ? wait_at(NULL, world->now + us * 1000LL) : REAL(usleep)(us); }
int sched_yield(void) { return me ? wait_at(NULL, world->now) : REAL(sched_yield)(); }
int sched_getcpu(void) { return 0; } /* a system call only under valgrind */

ssize_t getrandom(void *buffer, size_t length, unsigned flags) {
    tally.system_calls++;
    for (size_t index = 0; index < length; index++)
        ((uint8_t *)buffer)[index] = (seed = seed * 6364136223846793005ULL + 1442695040888963407ULL) >> 56;
    return length;
}
int getentropy(void *buffer, size_t length) { return getrandom(buffer, length, 0), 0; }
/* gRPC seeds its timers' jitter from these two. The first is `std::random_device`. */
unsigned _ZNSt13random_device9_M_getvalEv(void *device) {
    unsigned value;
    return getrandom(&value, sizeof value, 0), value;
}
int open(const char *path, int flags, ...) {
    va_list words;
    va_start(words, flags);
    int mode = va_arg(words, int);
    va_end(words);
    return REAL(open)(strcmp(path, "/dev/urandom") ? path : "/dev/zero", flags, mode);
}

/* Descriptors */

#define POLLED(timeout_ms, ...) ({ \
    int64_t deadline = after_ms(timeout_ms); \
    int ready, attempts = 0; \
    tally.system_calls++; \
    while (!(ready = REAL(syscall)(__VA_ARGS__)) && poll_again(attempts++, deadline)) {} \
    ready; })

int epoll_pwait(int epoll, struct epoll_event *events, int most, int timeout_ms, const sigset_t *signals) {
    if (!me) return REAL(epoll_pwait)(epoll, events, most, timeout_ms, signals);
    return POLLED(timeout_ms, SYS_epoll_pwait, epoll, events, most, 0, NULL, 0);
}
int epoll_wait(int epoll, struct epoll_event *events, int most, int timeout_ms) {
    return epoll_pwait(epoll, events, most, timeout_ms, NULL);
}
int poll(struct pollfd *files, nfds_t count, int timeout_ms) {
    if (!me) return REAL(poll)(files, count, timeout_ms);
    return POLLED(timeout_ms, SYS_ppoll, files, count, &(struct timespec){0}, NULL, 0);
}

/* Locks */

static long futex(int *word, int operation, int value, const struct timespec *time) {
    if (operation == FUTEX_WAKE || operation == FUTEX_WAKE_BITSET) return tally.system_calls++, wake_at(word, value);
    if (operation != FUTEX_WAIT && operation != FUTEX_WAIT_BITSET) die("unknown futex operation");
    if (*word != value) return tally.system_calls++, fail(EAGAIN);
    return wait_at(word, operation == FUTEX_WAIT ? after(time) : at(time)) ? 0 : fail(ETIMEDOUT);
}
long syscall(long number, ...) {
    long word[6];
    va_list words;
    va_start(words, number);
    for (int index = 0; index < 6; index++) word[index] = va_arg(words, long);
    va_end(words);
    if (number == SYS_getrandom) return getrandom((void *)word[0], word[1], word[2]);
    if (me && number == SYS_futex) return futex((int *)word[0], word[1] & FUTEX_CMD_MASK, word[2], (void *)word[3]);
    tally.system_calls++;
    return REAL(syscall)(number, word[0], word[1], word[2], word[3], word[4], word[5]);
}

int pthread_mutex_lock(pthread_mutex_t *mutex) {
    if (!me) return REAL(pthread_mutex_lock)(mutex);
    int error, attempts = 0;
    while ((error = pthread_mutex_trylock(mutex)) == EBUSY) poll_again(attempts++, NEVER);
    return error;
}

/* libc makes a system call only if a thread waits. */
static int notify(const void *address, int most) { tally.system_calls += wake_at(address, most) > 0; return 0; }

static int await_condition(pthread_cond_t *condition, pthread_mutex_t *mutex, int64_t deadline) {
    pthread_mutex_unlock(mutex);
    int is_woken = wait_at(condition, deadline);
    pthread_mutex_lock(mutex);
    return is_woken ? 0 : ETIMEDOUT;
}
int pthread_cond_wait(pthread_cond_t *one, pthread_mutex_t *mutex) {
    return me ? await_condition(one, mutex, NEVER) : REAL(pthread_cond_wait)(one, mutex);
}
int pthread_cond_timedwait(pthread_cond_t *one, pthread_mutex_t *mutex, const struct timespec *time) {
    return me ? await_condition(one, mutex, at(time)) : REAL(pthread_cond_timedwait)(one, mutex, time);
}
int pthread_cond_clockwait(pthread_cond_t *one, pthread_mutex_t *mutex, clockid_t clock, const struct timespec *time) {
    return me ? await_condition(one, mutex, at(time)) : REAL(pthread_cond_clockwait)(one, mutex, clock, time);
}
int pthread_cond_signal(pthread_cond_t *one) { return me ? notify(one, 1) : REAL(pthread_cond_signal)(one); }
int pthread_cond_broadcast(pthread_cond_t *one) { return me ? notify(one, INT_MAX) : REAL(pthread_cond_broadcast)(one); }

static int acquire(sem_t *semaphore, int64_t deadline) {
    while (sem_trywait(semaphore))
        if (!wait_at(semaphore, deadline)) return fail(ETIMEDOUT);
    return 0;
}
int sem_wait(sem_t *one) { return me ? acquire(one, NEVER) : REAL(sem_wait)(one); }
int sem_timedwait(sem_t *one, const struct timespec *time) {
    return me ? acquire(one, at(time)) : REAL(sem_timedwait)(one, time);
}
int sem_clockwait(sem_t *one, clockid_t clock, const struct timespec *time) {
    return me ? acquire(one, at(time)) : REAL(sem_clockwait)(one, clock, time);
}
int sem_post(sem_t *one) {
    if (me) notify(one, 1);
    return REAL(sem_post)(one);
}

/* Threads */

static Thread *add_thread(int process) {
    int index = 0;
    while (world->thread[index].state != ENDED)
        if (++index == THREADS_MAX) die("too many threads");
    if (index == world->threads) world->threads++;
    world->thread[index] = (Thread){.process = process, .state = READY};
    return &world->thread[index];
}
static void *begin_thread(void *thread) {
    me = thread;
    await_turn();
    pthread_setspecific(ending, me);
    return me->start(me->argument);
}
static void end_thread(void *thread) {
    handles[me - world->thread] = 0;
    me->state = ENDED, world->turns++;
    pass_turn();
    me = NULL;
}

int pthread_create(pthread_t *handle, const pthread_attr_t *attributes, void *(*start)(void *), void *argument) {
    if (!me) return REAL(pthread_create)(handle, attributes, start, argument);
    Thread *thread = add_thread(me->process);
    thread->start = start, thread->argument = argument;
    Dl_info origin;
    thread->is_grpcs = dladdr(start, &origin) && strstr(origin.dli_fname, "cygrpc");
    if (REAL(pthread_create)(handle, attributes, begin_thread, thread)) die("could not start a thread");
    handles[thread - world->thread] = *handle;
    return 0;
}
int pthread_join(pthread_t handle, void **result) {
    for (int index = 0, attempts = 0; me && index < world->threads; index++)
        while (handles[index] == handle) poll_again(attempts++, NEVER);
    return REAL(pthread_join)(handle, result);
}

/* The interface; lockstep.py describes it. */

void lockstep_create(int processes) {
    if (processes > PROCESSES_MAX) die("too many processes");
    world = mmap(NULL, sizeof *world, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (world == MAP_FAILED) die("no shared memory");
    world->now = 1000 * SECOND, world->grain = 1;
    for (int process = 0; process < processes; process++) add_thread(process);
    world->thread[0].has_turn = 1;
}
void lockstep_end_with_parent(void) { prctl(PR_SET_PDEATHSIG, SIGKILL); }
void lockstep_join(int process, int counted) {
    pthread_key_create(&ending, end_thread);
    me = &world->thread[process], is_counted = counted, seed = process + 1;
    await_turn();
}
void lockstep_skip(int seconds) {
    world->grain = SECOND;
    park(WAITING, (world->now / SECOND + seconds) * SECOND, 1);
    world->grain = 1;
}
void lockstep_pace(int step_us) { pace = step_us * 1000LL, paced_to = world->now; }
void lockstep_step(void) { if ((paced_to += pace) > world->now) world->now = paced_to; }
/* Each process has a polling thread, which gets a turn before the clock moves. */
void lockstep_order(enum Order order) {
    park(WAITING, world->now + 1, 1);
    world->order = order;
    park(WAITING, world->now + 1, 1);
}
int lockstep_system_calls(int process) { return world->dumped[process].system_calls; }
int lockstep_wakeups(int process) { return world->dumped[process].wakeups; }
