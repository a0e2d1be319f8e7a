/* trust.c - see trust.h. */
#include "sim/advice/trust.h"

#include <math.h>
#include <string.h>

#include "sim/nccl_mpi.h"

#define ERROR_WITHIN 0.1
#define ERROR_BEYOND 0.2
#define ERROR_FAR_BEYOND 0.3 /* on more than FAR times the measured nodes */
#define ERROR_UNFITTED 0.5
#define ERROR_MPI 0.4    /* on other numbers of nodes; from fewer than 4, it is ERROR_UNFITTED */
#define TAIL 5           /* the usual ratio of the 95th percentile to the median */
#define SIZE_FLAT 0x1p16 /* bytes; up to here, a library's time is mostly latency */
enum { FAR = 16, GAP = 16 /* the largest factor between two sizes that covers those between them */ };

static int per_node(int workers, int nodes)
{
    return (workers + nodes - 1) / nodes;
}

static bool covers(const struct library_curve *curve, double bytes)
{
    int k = 0;
    while (k < curve->points && curve->bytes[k] < bytes)
        k++;
    return k < curve->points && (curve->bytes[k] == bytes || (k > 0 && curve->bytes[k] <= GAP * curve->bytes[k - 1]));
}

/* Beyond its ends, a curve holds if it shows the latency or the bandwidth. */
static bool extends(const struct library_curve *curve, double bytes)
{
    const double largest = curve->bytes[curve->points - 1];
    return bytes < curve->bytes[0] ? curve->bytes[0] <= SIZE_FLAT : bytes > largest && largest >= NCCL_MPI_SIZE_ENOUGH;
}

static struct trust of_library(const struct platform *platform, const char *library, const struct layout *layout,
                               double bytes)
{
    struct nccl_mpi_time time;
    struct trust trust = {.basis = "fitted", .error = ERROR_UNFITTED};
    if (!nccl_mpi_is_known(platform, library) ||
        nccl_mpi_predict(platform, library, layout->nodes, layout->workers, bytes, &time) < 0)
        return trust;
    const struct library_curve *from = time.from, *to = time.to;
    const bool covered = covers(from, bytes) && covers(to, bytes),
               between = from->nodes <= layout->nodes && layout->nodes <= to->nodes;
    const bool alike = (from->nodes == 1) == (layout->nodes == 1) &&
                       per_node(from->workers, from->nodes) == per_node(layout->workers, layout->nodes) &&
                       (layout->nodes <= to->nodes || !nccl_mpi_exceeds(&platform->measured, to));
    const bool forced = !nccl_mpi_is_measured(platform, library);
    trust.unmeasured = !alike && layout->workers > 1 ? "layout" : !covered ? "size" : forced ? "algorithm" : NULL;
    trust.within = trust.unmeasured == NULL && (between || layout->workers == 1);
    if ((!alike && layout->workers > 1) || !(covers(from, bytes) || extends(from, bytes)) ||
        !(covers(to, bytes) || extends(to, bytes)))
        return trust;
    trust.error = trust.within ? ERROR_WITHIN : layout->nodes > FAR * to->nodes ? ERROR_FAR_BEYOND : ERROR_BEYOND;
    if (strcmp(library, "mpi") == 0 && layout->nodes != from->nodes)
        trust.error = to->nodes < NCCL_MPI_NODES_ENOUGH ? ERROR_UNFITTED : ERROR_MPI;
    return trust;
}

static struct trust of_schedules(const struct platform *platform, const struct layout *layout, double bytes)
{
    const struct fit_record *fit = &platform->measured.schedules;
    const bool alike =
        layout->nodes == 1 || (fit->nodes > 1 && per_node(layout->workers, layout->nodes) == platform->node_workers);
    const char *unmeasured = !alike ? "layout" : bytes < fit->smallest || bytes > fit->largest ? "size" : NULL;
    const bool within = unmeasured == NULL && layout->nodes <= fit->nodes && layout->workers <= fit->workers;
    const double error = within ? ERROR_WITHIN : layout->nodes > FAR * fit->nodes ? ERROR_FAR_BEYOND : ERROR_BEYOND;
    return (struct trust){"fitted", within, fit->nodes == 1 && layout->nodes > 1 ? ERROR_UNFITTED : error, unmeasured};
}

struct trust trust_of(const struct platform *platform, const char *library, const struct layout *layout, size_t bytes)
{
    const struct measured *measured = &platform->measured;
    const struct fit_record *fit = library != NULL ? &measured->library : &measured->schedules;
    if (fit->nodes == 0 && measured->curves == 0)
        return (struct trust){.basis = "data sheet", .error = ERROR_UNFITTED};
    if (fit->nodes == 0) { /* Derived links have the gaps of their source. */
        const struct trust source = of_library(platform, measured->curve[0].library, layout, (double)bytes);
        return (struct trust){.basis = "derived", .error = ERROR_UNFITTED, .unmeasured = source.unmeasured};
    }
    struct trust trust = library != NULL ? of_library(platform, library, layout, (double)bytes)
                                         : of_schedules(platform, layout, (double)bytes);
    trust.error = fmax(trust.error, fmax(fit->median, fit->p95 / TAIL));
    return trust;
}

void trust_describe(const struct trust *trust, struct text *text)
{
    const char *words = strcmp(trust->basis, "data sheet") == 0 ? "from a data sheet or estimates, not fitted"
                        : strcmp(trust->basis, "derived") == 0  ? "derived from a library's times, not measured"
                        : trust->within                         ? "fitted, within the measured range"
                                                                : "fitted, beyond the measured range";
    text_add(text, words);
    if (trust->unmeasured != NULL)
        text_addf(text, ": this %s is unmeasured", trust->unmeasured);
    text_addf(text, "; expect an error of about %ld %%%s in the time of communication", lround(100 * trust->error),
              trust->unmeasured != NULL ? " or more" : "");
}
