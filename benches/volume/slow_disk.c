/* Preloaded into a broker, this library emulates the syncs of a cloud volume: each takes 1.5 ms,
 * and at most 3,000 begin in a second. It syncs nothing, and limits no bandwidth. It counts the
 * syncs in the first 8 bytes of the file that SLOW_DISK_COUNTER names. */

#include <errno.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { SECOND_NS = 1000000000, SYNC_NS = 1500000, SPACING_NS = SECOND_NS / 3000 };

static _Atomic uint64_t *count;
static _Atomic int64_t next_begin_ns;

__attribute__((constructor)) static void map_counter(void) {
    int file = open(getenv("SLOW_DISK_COUNTER"), O_RDWR);
    count = mmap(NULL, sizeof *count, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (count == MAP_FAILED) {
        abort();
    }
    close(file);
    prctl(PR_SET_TIMERSLACK, 1);
}

int fdatasync(int file) {
    (void)file;
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    int64_t now_ns = (int64_t)time.tv_sec * SECOND_NS + time.tv_nsec;
    int64_t free_ns = next_begin_ns, begin_ns;
    do {
        begin_ns = free_ns > now_ns ? free_ns : now_ns;
    } while (!atomic_compare_exchange_weak(&next_begin_ns, &free_ns, begin_ns + SPACING_NS));
    time.tv_sec = (begin_ns + SYNC_NS) / SECOND_NS;
    time.tv_nsec = (begin_ns + SYNC_NS) % SECOND_NS;
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &time, NULL) == EINTR) {
    }
    atomic_fetch_add(count, 1);
    return 0;
}

int fsync(int file) {
    return fdatasync(file);
}
