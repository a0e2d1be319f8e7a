/* clock.h - monotonic time and deadlines. Wall-clock time is used only for timestamps in results. */
#ifndef CHORALE_BASE_CLOCK_H
#define CHORALE_BASE_CLOCK_H

#include <stddef.h>
#include <stdint.h>
#include <time.h>

uint64_t clock_ns(void);          /* CLOCK_MONOTONIC without this process's suspensions (suspension.h), nanoseconds */
double clock_seconds(void);       /* the same in seconds */
uint64_t clock_system_ns(void);   /* CLOCK_MONOTONIC, which a host's processes share; async-signal-safe */
void clock_sleep_ns(uint64_t ns); /* sleeps at least ns, restarted after EINTR */
/* Convert a time of clock_ns() for a condition variable on CLOCK_MONOTONIC. UINT64_MAX stays in the far future. */
struct timespec clock_timespec(uint64_t ns);

uint64_t deadline_after(double seconds); /* the deadline never expires if `seconds` is <= 0 or inf */
bool deadline_passed(uint64_t deadline);
uint64_t deadline_left_ns(uint64_t deadline); /* 0 if expired, UINT64_MAX if it never expires */

/* Processor time of this process, seconds. */
struct processor_time {
    double run_s;  /* total time that the threads ran on a CPU */
    double wait_s; /* total time that live threads waited for a CPU; NAN if unavailable */
};
void clock_processor(struct processor_time *time);

/* Write the current UTC time as "2026-11-30T12:00:00Z". `size` >= 21. */
void clock_wall_text(char *text, size_t size);

#endif
