/* doctor.h - the checks of `chorale doctor`. */
#ifndef CHORALE_EXPERIMENTS_PROGRAM_DOCTOR_H
#define CHORALE_EXPERIMENTS_PROGRAM_DOCTOR_H

enum verdict {
    DOCTOR_OK,
    DOCTOR_NOTE, /* an optional feature is missing or slow */
    DOCTOR_BAD   /* no job can run */
};

struct report;

/* Add a finding. `cure` is shown unless it is NULL or the verdict is DOCTOR_OK. Long texts are truncated. */
__attribute__((format(printf, 5, 6))) void report_add(struct report *report, enum verdict verdict, const char *name,
                                                      const char *cure, const char *format, ...);

/* Each check runs in its own process with a timeout, so a crash or hang does not affect the others. */
struct check {
    const char *group, *name;
    void (*run)(const struct check *check, struct report *report);
    const void *argument;
};

/* doctor_host.c */
void doctor_processor(const struct check *check, struct report *report);
void doctor_limits(const struct check *check, struct report *report);
void doctor_neighbours(const struct check *check, struct report *report);

extern const struct check doctor_checks[]; /* ends with a NULL name */

#endif
