/* trust.c - see trust.h. */
#include "sim/advice/trust.h"

#include <math.h>
#include <string.h>

#include "sim/platform/nccl_mpi.h"

constexpr double ERROR_WITHIN = 0.1;
constexpr double ERROR_BEYOND = 0.2;
constexpr double ERROR_FAR_BEYOND = 0.3; /* on more than FAR times the measured nodes */
constexpr double ERROR_UNFITTED = 0.5;
constexpr double ERROR_MPI = 0.4;    /* on other numbers of nodes; from fewer than 4, it is ERROR_UNFITTED */
constexpr int TAIL = 5;              /* the usual ratio of the 95th percentile to the median */
constexpr double SIZE_FLAT = 0x1p16; /* bytes; up to here, a library's time is mostly latency */
constexpr int FAR = 16;
constexpr int GAP = 16; /* the largest factor between two sizes that covers those between them */

const char *const trust_basis_names[] = {
    [TRUST_FITTED] = "fitted", [TRUST_DERIVED] = "derived", [TRUST_DATA_SHEET] = "data sheet"};

static int per_node(int workers, int nodes)
{
    return (workers + nodes - 1) / nodes;
}

/* True if the curve has this size, or two close sizes around it. */
static bool covers(const struct library_curve *curve, double bytes)
{
    int above = 0;
    while (above < curve->points && curve->bytes[above] < bytes)
        above++;
    if (above == curve->points)
        return false;
    if (curve->bytes[above] == bytes)
        return true;
    return above > 0 && curve->bytes[above] <= GAP * curve->bytes[above - 1];
}

/* Beyond its ends, a curve holds if it shows the latency or the bandwidth. */
static bool extends(const struct library_curve *curve, double bytes)
{
    const double smallest = curve->bytes[0];
    const double largest = curve->bytes[curve->points - 1];
    if (bytes < smallest)
        return smallest <= SIZE_FLAT;
    return bytes > largest && largest >= NCCL_MPI_SIZE_ENOUGH;
}

static bool holds_for(const struct library_curve *curve, double bytes)
{
    return covers(curve, bytes) || extends(curve, bytes);
}

static double error_of_fit(bool within, int nodes, int measured_nodes)
{
    if (within)
        return ERROR_WITHIN;
    return nodes > FAR * measured_nodes ? ERROR_FAR_BEYOND : ERROR_BEYOND;
}

/* True if the curves behind a prediction were measured on nodes like those of the layout. */
static bool curves_fit_layout(const struct platform *platform, const struct nccl_mpi_time *time,
                              const struct layout *layout)
{
    const struct library_curve *from = time->from;
    const bool same_network_use = (from->nodes == 1) == (layout->nodes == 1);
    const bool same_node_size = per_node(from->workers, from->nodes) == per_node(layout->workers, layout->nodes);
    if (!same_network_use || !same_node_size)
        return false;
    return layout->nodes <= time->to->nodes || !nccl_mpi_exceeds(&platform->measured, time->to);
}

static struct trust of_library(const struct platform *platform, const char *library, const struct layout *layout,
                               double bytes)
{
    struct trust trust = {.basis = TRUST_FITTED, .error = ERROR_UNFITTED};
    if (!nccl_mpi_is_known(platform, library))
        return trust;
    struct nccl_mpi_time time;
    const enum status predicted = nccl_mpi_predict(platform, library, layout->nodes, layout->workers, bytes, &time);
    if (predicted < 0)
        return trust;

    const struct library_curve *from = time.from;
    const struct library_curve *to = time.to;
    const bool one_worker = layout->workers == 1;
    const bool layout_measured = one_worker || curves_fit_layout(platform, &time, layout);
    if (!layout_measured)
        trust.unmeasured = "layout";
    else if (!covers(from, bytes) || !covers(to, bytes))
        trust.unmeasured = "size";
    else if (!nccl_mpi_is_measured(platform, library))
        trust.unmeasured = "algorithm";
    const bool between_curves = from->nodes <= layout->nodes && layout->nodes <= to->nodes;
    trust.within = trust.unmeasured == nullptr && (between_curves || one_worker);

    const bool curves_hold = layout_measured && holds_for(from, bytes) && holds_for(to, bytes);
    if (!curves_hold)
        return trust;
    const bool mpi_on_other_nodes = strcmp(library, "mpi") == 0 && layout->nodes != from->nodes;
    if (mpi_on_other_nodes)
        trust.error = to->nodes < NCCL_MPI_NODES_ENOUGH ? ERROR_UNFITTED : ERROR_MPI;
    else
        trust.error = error_of_fit(trust.within, layout->nodes, to->nodes);
    return trust;
}

static struct trust of_schedules(const struct platform *platform, const struct layout *layout, double bytes)
{
    const struct fit_record *fit = &platform->measured.schedules;
    const bool same_node_size = per_node(layout->workers, layout->nodes) == platform->node_workers;
    const bool layout_measured = layout->nodes == 1 || (fit->nodes > 1 && same_node_size);
    struct trust trust = {.basis = TRUST_FITTED};
    if (!layout_measured)
        trust.unmeasured = "layout";
    else if (bytes < fit->smallest || bytes > fit->largest)
        trust.unmeasured = "size";
    trust.within = trust.unmeasured == nullptr && layout->nodes <= fit->nodes && layout->workers <= fit->workers;
    const bool network_unfitted = fit->nodes == 1 && layout->nodes > 1;
    trust.error = network_unfitted ? ERROR_UNFITTED : error_of_fit(trust.within, layout->nodes, fit->nodes);
    return trust;
}

struct trust trust_of(const struct platform *platform, const char *library, const struct layout *layout, size_t bytes)
{
    const struct measured *measured = &platform->measured;
    const struct fit_record *fit = library != nullptr ? &measured->library : &measured->schedules;
    const bool fitted = fit->nodes != 0;
    if (!fitted && measured->curves == 0)
        return (struct trust){.basis = TRUST_DATA_SHEET, .error = ERROR_UNFITTED};
    if (!fitted) { /* Derived links have the gaps of their source. */
        const struct trust source = of_library(platform, measured->curve[0].library, layout, (double)bytes);
        return (struct trust){.basis = TRUST_DERIVED, .error = ERROR_UNFITTED, .unmeasured = source.unmeasured};
    }
    struct trust trust = library != nullptr ? of_library(platform, library, layout, (double)bytes)
                                            : of_schedules(platform, layout, (double)bytes);
    trust.error = fmax(trust.error, fmax(fit->median, fit->p95 / TAIL));
    return trust;
}

struct trust trust_of_training(const struct sim_train_request *request, const struct sim_train_result *result)
{
    const struct sim_request *network = &request->network;
    size_t bytes = result->bucket_bytes;
    const bool stays_f32 = wire_format_has_pages(network->wire) && network->layout->nodes == 1;
    if (wire_format_changes(network->wire, DTYPE_F32) && !stays_f32)
        bytes = wire_format_bound(network->wire, result->bucket_bytes / sizeof(float));
    return trust_of(network->platform, result->library, network->layout, bytes);
}

/* tests/experiments/test_trainings.py checks these figures against the recorded rows. */
const char trust_step_note[] =
    "Published trainings were usually slower than simulated (median error: RDMA 11 %, TCP 20 %). "
    "For TCP, enter the bandwidth that you measure.";

static const char *basis_words(const struct trust *trust)
{
    if (trust->basis == TRUST_DATA_SHEET)
        return "from a data sheet or estimates, not fitted";
    if (trust->basis == TRUST_DERIVED)
        return "derived from a library's times, not measured";
    return trust->within ? "fitted, within the measured range" : "fitted, beyond the measured range";
}

void trust_describe(const struct trust *trust, struct text *text)
{
    text_add(text, basis_words(trust));
    if (trust->unmeasured != nullptr)
        text_addf(text, ": this %s is unmeasured", trust->unmeasured);
    text_addf(text, "; expect an error of about %ld %%", lround(100 * trust->error));
    if (trust->unmeasured != nullptr)
        text_add(text, " or more");
    text_add(text, " in the time of communication");
}
