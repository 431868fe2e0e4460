/* Steps the wall clock of the process. libfaketime reads a file at each call of the clock, which
 * costs too much for a server under load. */
#include "fault_disk.h"

#include <dlfcn.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* glibc's function, which needs no system call. Other constructors may read the clock earlier. */
static int (*real_clock)(clockid_t, struct timespec *);

__attribute__((constructor)) static void find_real_clock(void)
{
    real_clock = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *time)
{
    int result = real_clock != nullptr ? real_clock(clock, time)
                                       : (int)syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && control != nullptr
        && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE))
        time->tv_sec += __atomic_load_n(&control->clock_ahead_seconds, __ATOMIC_RELAXED);
    return result;
}
