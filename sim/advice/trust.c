/* trust.c - see trust.h. */
#include "sim/advice/trust.h"

#include <math.h>
#include <string.h>

#include "sim/nccl_mpi.h"

#define ERROR_WITHIN 0.1
#define ERROR_BEYOND 0.2
#define ERROR_FAR_BEYOND 0.3 /* on more than FAR times the measured nodes */
#define ERROR_UNFITTED 0.5
enum { FAR = 16 };

struct trust trust_of(const struct platform *platform, const char *library, const struct layout *layout, size_t bytes)
{
    const struct measured *measured = &platform->measured;
    const struct fit_record *fit = library != NULL ? &measured->library : &measured->schedules;
    if (fit->nodes == 0)
        return (struct trust){.basis = measured->curves > 0 ? "derived" : "data sheet", .error = ERROR_UNFITTED};
    bool alike = library == NULL || layout->workers == 1; /* One node and several nodes use different links. */
    for (int k = 0; k < measured->curves; k++)
        alike |= measured->curve[k].nodes <= layout->nodes && (measured->curve[k].nodes == 1) == (layout->nodes == 1);
    const bool within = alike && layout->nodes <= fit->nodes && layout->workers <= fit->workers &&
                        (double)bytes >= fit->smallest && (double)bytes <= fit->largest;
    double error = within ? ERROR_WITHIN : layout->nodes > FAR * fit->nodes ? ERROR_FAR_BEYOND : ERROR_BEYOND;
    if ((fit->nodes == 1 && layout->nodes > 1) ||
        (library != NULL && fit->largest < NCCL_MPI_SIZE_ENOUGH && (double)bytes > fit->largest))
        error = ERROR_UNFITTED;
    return (struct trust){.basis = "fitted", .within = within, .error = fmax(error, fit->median)};
}

void trust_describe(const struct trust *trust, struct text *text)
{
    const char *words = strcmp(trust->basis, "data sheet") == 0 ? "from a data sheet or estimates, not fitted"
                        : strcmp(trust->basis, "derived") == 0  ? "derived from a library's times, not measured"
                        : trust->within                         ? "fitted, within the measured range"
                                                                : "fitted, beyond the measured range";
    text_addf(text, "%s; expect an error of about %ld %% in the time of communication", words,
              lround(100 * trust->error));
}
