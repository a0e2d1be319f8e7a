/* trust.h - how far to trust a predicted time of communication.
 *
 * The errors are the medians that were seen in such cases, rounded up (docs/planning.md). They are no bounds: one
 * prediction in twenty misses by five times as much. */
#ifndef CHORALE_SIM_ADVICE_TRUST_H
#define CHORALE_SIM_ADVICE_TRUST_H

#include "sim/platform.h"

struct trust {
    const char *basis;      /* "fitted", "derived" from another library's times, or "data sheet" */
    bool within;            /* the nodes, workers and bytes lie in the measured range */
    double error;           /* relative */
    const char *unmeasured; /* "layout", "size" or "algorithm" if no log has a like one, else NULL */
};

/* `library` is one of measured_libraries, or NULL for chorale's own schedules. `bytes` is the size of one exchange. */
struct trust trust_of(const struct platform *platform, const char *library, const struct layout *layout, size_t bytes);
/* Append words such as "fitted, within the measured range; expect an error of about 10 %". */
void trust_describe(const struct trust *trust, struct text *text);

#endif
