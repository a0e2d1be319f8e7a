/* doctor.h - the checks of `chorale doctor`, and their report. */
#ifndef CHORALE_CLI_DOCTOR_DOCTOR_H
#define CHORALE_CLI_DOCTOR_DOCTOR_H

#include "base/formats/json.h"

enum verdict {
    DOCTOR_OK,   /* it works, or this host has no such hardware */
    DOCTOR_NOTE, /* an optional feature is missing, broken, slow or not checked */
    DOCTOR_BAD   /* no job can run; under a launcher, this job cannot */
};

constexpr int DOCTOR_FINDINGS = 256;

typedef char host_name[80];

struct finding {
    enum verdict verdict;
    bool no_adapter; /* the host has no adapter for this transport */
    char group[16], name[2 * sizeof(host_name)], value[800], cure[300];
};

/* It holds no pointers, because it is shared with the processes of the checks. */
struct report {
    double deadline; /* seconds */
    char group[16];
    int count, omitted;
    struct finding finding[DOCTOR_FINDINGS];
};

/* ---- report.c, report_links.c ---- */

void report_enter(struct report *report, const char *group); /* sets the group of the next findings */
/* Add a finding. `cure` is shown unless it is NULL or the verdict is DOCTOR_OK. Long texts are truncated. A full report
 * omits its mildest finding. */
__attribute__((format(printf, 5, 6))) void report_add(struct report *report, enum verdict verdict, const char *name,
                                                      const char *cure, const char *format, ...);
/* Add the finding that this host has no adapter for the transport `name`, which is no fault. */
void report_add_no_adapter(struct report *report, const char *name);
/* Add the findings of a document that report_print() has written. Accepts NULL, which is an error. */
enum status report_read(struct report *report, json_t *document);
int report_print(const struct report *report, bool json); /* returns the exit code */

struct links;
/* Add the findings of judged links. Returns false if a link has failed. */
bool report_links(struct report *report, const struct links *links, host_name *names);

/* ---- checks of this host ---- */

/* Each check runs in its own process with a timeout, so a crash or hang does not affect the others. */
struct check {
    const char *group, *name;
    void (*run)(const struct check *check, struct report *report);
    const void *argument;
};

extern const struct check doctor_checks[]; /* ends with a NULL name */

/* doctor_host.c */
void doctor_processor(const struct check *check, struct report *report);
void doctor_limits(const struct check *check, struct report *report);
void doctor_neighbours(const struct check *check, struct report *report);

/* doctor_transport.c */
void doctor_transport(const struct check *check, struct report *report);
void doctor_adapters(const struct check *check, struct report *report);
void doctor_other_adapters(const struct check *check, struct report *report); /* of providers without a check */
bool doctor_host_has_adapter(void);                                           /* asks the kernel, not libfabric */

/* ---- doctor_job.c ---- */

struct doctor_request {
    const char *transport, *interface; /* as in struct fabric_request */
    bool json;
};

/* Join the launcher's job, check it, and print the report on rank 0. Returns the exit code. */
int doctor_job(const struct doctor_request *request, struct report *report);

#endif
