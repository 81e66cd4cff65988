/* Shifts the wall clock of a process. For LD_PRELOAD on Linux with glibc.
 *
 * CLOCK_SHIFT   a file with the seconds, as a 64-bit number. The test changes it in place
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

static int (*of_system)(clockid_t, struct timespec *);
static int file;

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!of_system) {
        file = open(getenv("CLOCK_SHIFT"), O_RDONLY);
        of_system = dlsym(RTLD_NEXT, "clock_gettime");
    }
    int64_t seconds;
    int failed = of_system(clock, time);
    if (clock == CLOCK_REALTIME && pread(file, &seconds, sizeof seconds, 0) > 0) time->tv_sec += seconds;
    return failed;
}
