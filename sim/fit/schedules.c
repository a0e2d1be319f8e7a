/* schedules.c - see schedules.h. */
#define _GNU_SOURCE /* sched_getaffinity */
#include "sim/fit/schedules.h"

#include <math.h>
#include <pthread.h>
#include <sched.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/names.h"
#include "sim/equations.h"
#include "sim/nccl_mpi.h"
#include "sim/work.h"

enum { ITERATIONS = 6, LEAST_SPREAD = 16, FAR_FROM = 32 /* nodes */, THREADS_MOST = 15 };
#define CACHE 24e6      /* This cache size in bytes was chosen on Leonardo's times, which jump between 8 and 32 MiB. */
#define RAISE 0.05      /* A parameter is first raised by this fraction, to find how much it adds to a time. */
#define SETTLED 0.98    /* A fit counts as better only if its loss is below this multiple of the best loss so far. */
#define BALANCED 1.1    /* In a balanced schedule, no worker sends more than this multiple of another's bytes. */
#define EXACT 1e-3      /* The fit ends when its mean error falls below this value. */
#define NEGLIGIBLE 1e-3 /* A costly fit spends no simulation on this fraction of a row's time. */
/* Critical paths are found with longer segments, until a row has at most so many, in all or for each message. */
enum { ROUGH_SEGMENTS = 512, ROUGH_SEGMENTS_EACH = 4 };
static const double piece_until[SLOPES - 1] = {64, 512, 4096, 32768, 262144, 2097152};
static const int site_sizes[] = {0, 8, 4, 16};

struct row {
    const struct measurement *measured;
    struct layout layout;
    struct shape *shape;
    size_t count;          /* floats */
    size_t rough_segment;  /* bytes */
    double message;        /* the bytes of a long one */
    struct figures shares; /* of the latest critical path */
    double simulated_s;    /* with the latest figures */
    bool left_out, fans_out, failed;
    bool flattered; /* see is_flattered() */
};

struct fit {
    struct row *row;
    size_t rows;
    struct figures *shares; /* room for one equation per row */
    double *errors;
    struct platform platform; /* its costs are those that were applied last */
    struct fit_record record;
    size_t segment;
    double neglected;        /* NEGLIGIBLE if some row has rough segments, else 0 */
    double given_s_per_byte; /* between nodes; 0 if it is fitted */
    bool intra, inter;       /* some row uses this link */
};

/* ---- rows ---- */

/* Benchmarks of MPI libraries name algorithms like recursive_doubling_ompi. Returns true for such a name. */
static bool translate(const char *name, char *own, size_t size)
{
    const char *last = strrchr(name, '_');
    const bool foreign = last != NULL && name_choose(last + 1, "ompi|over|mpich", NULL) >= 0;
    (void)snprintf(own, size, "%.*s", (int)(foreign ? (size_t)(last - name) : strlen(name)), name);
    for (char *c = own; foreign && (c = strchr(c, '_')) != NULL;)
        *c = '-';
    return foreign;
}

/* Returns false if the simulator cannot run the row as one exact schedule. */
static bool shape_row(struct fit *fit, struct row *row)
{
    const struct measurement *measured = row->measured;
    char name[sizeof measured->allreduce];
    struct sim_work work = {0};
    struct spec spec;
    const bool foreign = translate(measured->allreduce, name, sizeof name);
    const int per_node = (measured->workers + measured->nodes - 1) / measured->nodes;
    if (measured->workers > SIM_WORKERS_MOST || measured->bytes > SIM_BYTES_MOST || spec_parse(name, &spec) < 0)
        return false;
    const bool usable =
        spec.kind == SPEC_SCHEDULE && spec_is_exact(&spec) && !spec_is_size_dependent(&spec) &&
        (measured->layout != NULL ? layout_copy(measured->layout, &row->layout)
                                  : layout_groups(measured->workers, per_node, &row->layout)) >= 0 &&
        spec_shape(&spec, &row->layout, 0, row->count, &row->shape) >= 0 &&
        sim_work_check(row->shape, 2 * row->count, sizeof(float), foreign ? 0 : fit->segment, &work) >= 0 &&
        sim_work_fans_out(row->shape, &row->layout, &row->fans_out) >= 0;
    const double segments = work.segments / 2; /* The check was for twice the vector. */
    row->message = work.largest / 2;
    row->rough_segment =
        fit->segment * (size_t)fmax(1, ceil(segments / fmax(ROUGH_SEGMENTS, ROUGH_SEGMENTS_EACH * work.messages)));
    fit->platform.whole_messages |= usable && foreign;
    spec_release(&spec);
    return usable;
}

/* Without barriers between calls, the workers that send little run ahead. The mean time is then below that of one call. */
static bool is_flattered(const struct row *row)
{
    const struct shape *shape = row->shape;
    const int examined[] = {0, 1, shape->workers / 2, shape->workers - 1};
    double fewest = INFINITY, most = 0;
    for (size_t i = 0; row->measured->unpaused && i < sizeof examined / sizeof *examined; i++) {
        size_t bytes = 0;
        if (shape_traffic(shape, examined[i], shape->chunks, sizeof(float), &bytes, NULL) < 0)
            return false;
        fewest = fmin(fewest, (double)bytes);
        most = fmax(most, (double)bytes);
    }
    return most > BALANCED * fewest;
}

static void row_release(struct row *row)
{
    shape_destroy(row->shape);
    layout_release(&row->layout);
}

static void note_skipped(const char *name, const char *reason, struct text *report)
{
    struct text line = {0};
    text_add(&line, "skipped rows of ");
    for (const char *c = name; *c != '\0'; c++)
        text_addf(&line, "%c", *c < ' ' || *c > '~' ? '?' : *c);
    text_addf(&line, ": %s\n", reason);
    if (strstr(text_string(report), text_string(&line)) == NULL)
        text_add(report, text_string(&line));
    text_release(&line);
}

/* Returns true if some row is not flattered. */
static bool shape_rows(struct fit *fit, const struct measurement *all, size_t count, struct text *report)
{
    bool sound = false;
    for (const struct measurement *measured = all; measured < all + count; measured++) {
        struct row row = {.measured = measured, .count = (measured->bytes + sizeof(float) - 1) / sizeof(float)};
        if (measured->workers < 2 || measured_library(measured->allreduce) != NULL)
            continue;
        if (!shape_row(fit, &row)) {
            note_skipped(measured->allreduce, "the simulator has no such exact schedule (see chorale list)", report);
            row_release(&row);
            continue;
        }
        row.flattered = is_flattered(&row);
        sound |= !row.flattered;
        fit->row[fit->rows++] = row;
    }
    return sound;
}

static void collect(struct fit *fit, const struct measurement *all, size_t count, struct text *report)
{
    struct fit_record *record = &fit->record;
    const bool sound = shape_rows(fit, all, count, report);
    const size_t shaped = fit->rows;
    record->smallest = INFINITY;
    fit->rows = 0;
    for (size_t i = 0; i < shaped; i++) {
        struct row row = fit->row[i];
        const struct measurement *measured = row.measured;
        if (sound && row.flattered) {
            note_skipped(measured->allreduce, "where workers send unequal amounts, bench's calls overlap", report);
            row_release(&row);
            continue;
        }
        fit->row[fit->rows++] = row;
        fit->neglected = row.rough_segment > fit->segment ? NEGLIGIBLE : fit->neglected;
        fit->intra |= row.layout.nodes < row.layout.workers;
        fit->inter |= row.layout.nodes > 1;
        if (row.layout.nodes >= record->nodes)
            fit->platform.node_workers = (row.layout.workers + row.layout.nodes - 1) / row.layout.nodes;
        *record = (struct fit_record){.nodes = (int)fmax(record->nodes, row.layout.nodes),
                                      .workers = (int)fmax(record->workers, measured->workers),
                                      .smallest = fmin(record->smallest, (double)measured->bytes),
                                      .largest = fmax(record->largest, (double)measured->bytes)};
    }
}

/* ---- figures ---- */

/* TCP between nodes gets one slope. Rate limiters let short bursts pass, so a few small messages seem faster than a
 * stream of them can be. Long messages travel as segments, so their length does not matter either. */
static int first_inter_piece(const struct fit *fit)
{
    return fit->platform.fair ? SLOPES - 1 : 0;
}

static void apply_link(const double *figure, int first, struct link *link, struct pieces *pieces)
{
    *link = (struct link){figure[0], figure[SLOPES]};
    pieces->count = SLOPES - 1 - first;
    for (int k = 0; k < pieces->count; k++) {
        pieces->until[k] = piece_until[first + k];
        pieces->seconds_per_byte[k] = figure[1 + first + k];
    }
}

static void apply(struct fit *fit, const struct figures *figures)
{
    const double *figure = figures->value;
    struct platform *platform = &fit->platform;
    if (fit->intra)
        apply_link(figure + FIGURE_INTRA, 0, &platform->intra, &platform->intra_pieces);
    if (fit->inter)
        apply_link(figure + FIGURE_INTER, first_inter_piece(fit), &platform->inter, &platform->inter_pieces);
    platform->far.latency_s = figure[FIGURE_INTER] + figure[FIGURE_FAR];
    platform->reduce_s_per_byte = figure[FIGURE_REDUCE];
    platform->beyond.reduce_s_per_byte = figure[FIGURE_REDUCE_BEYOND];
    platform->beyond.stage_s_per_byte = figure[FIGURE_STAGE];
    platform->fanout_s_per_byte = figure[FIGURE_FANOUT];
}

/* Rough figures from the fastest round and the fastest byte. Those that no row can determine are 0. */
static struct figures guess_of(struct fit *fit)
{
    struct figures guess = {0};
    double latency[2] = {INFINITY, INFINITY}, slope[2] = {INFINITY, INFINITY}; /* of all rows; of several nodes */
    bool beyond = false, fans_out[2] = {false, false}; /* some row of several nodes does not; some row does */
    for (const struct row *row = fit->row; row < fit->row + fit->rows; row++) {
        const double seconds = measurement_seconds(row->measured);
        for (int k = 0; !row->left_out && k <= (row->layout.nodes > 1); k++) {
            latency[k] = fmin(latency[k], seconds / fmax(1, row->shape->rounds));
            slope[k] = fmin(slope[k], seconds / (double)row->measured->bytes / 2);
        }
        beyond |= !row->left_out && (double)row->measured->bytes > CACHE;
        fans_out[row->fans_out] |= !row->left_out && row->layout.nodes > 1;
    }
    const int last = isfinite(slope[1]);
    const double within = last && slope[0] == slope[1] ? 0.25 : 1; /* without rows of one node */
    for (int k = 0; k <= SLOPES; k++) {
        guess.value[FIGURE_INTRA + k] = !fit->intra ? 0 : within * (k == 0 ? latency[0] : slope[0]);
        guess.value[FIGURE_INTER + k] = !fit->inter                  ? 0
                                        : k == 0                     ? latency[last]
                                        : k > first_inter_piece(fit) ? slope[last]
                                                                     : 0;
    }
    guess.value[FIGURE_FAR] = fit->platform.site_nodes > 0 ? latency[last] : 0;
    guess.value[FIGURE_REDUCE] = slope[0] / 8;
    guess.value[FIGURE_REDUCE_BEYOND] = beyond ? slope[0] / 8 : 0;
    guess.value[FIGURE_STAGE] = beyond && fit->platform.whole_messages ? slope[0] / 8 : 0;
    guess.value[FIGURE_FANOUT] = fit->platform.fair && fans_out[0] && fans_out[1] ? slope[last] / 8 : 0;
    fit->platform.beyond.cache = beyond ? CACHE : 0;
    return guess;
}

/* ---- fitting ---- */

enum care {
    ROUGH,       /* one simulation with long segments */
    ONCE,        /* one simulation with the real segments */
    AS_PREDICTED /* sim_time() */
};

static enum status simulate(struct fit *fit, const struct row *row, const struct figures *figures, enum care care,
                            double *seconds)
{
    const struct sim_request request = {.platform = &fit->platform,
                                        .layout = &row->layout,
                                        .segment = care == ROUGH ? row->rough_segment : fit->segment,
                                        .overlap_reduction = true};
    const size_t chunks = row->shape->chunks, count = row->count;
    const size_t even = count > chunks ? (count + chunks - 1) / chunks * chunks : count;
    struct sim_result result;
    apply(fit, figures);
    TRY(care == AS_PREDICTED ? sim_time(&request, row->shape, count, sizeof(float), &result)
                             : sim_schedule(&request, row->shape, even, sizeof(float), NULL, NULL, &result));
    *seconds = result.time_s;
    return STATUS_OK;
}

static bool may_matter(const struct fit *fit, const struct row *row, int figure)
{
    const double bytes = (double)row->measured->bytes;
    const int piece = figure % (1 + SLOPES) - 1;
    if (figure >= FIGURE_FANOUT)
        return figure == FIGURE_FANOUT && row->fans_out;
    if (figure > FIGURE_FAR)
        return platform_beyond_cache(&fit->platform, bytes) == (figure != FIGURE_REDUCE);
    if (figure < FIGURE_INTER ? row->layout.nodes == row->layout.workers : row->layout.nodes == 1)
        return false;
    const int first = figure < FIGURE_INTER ? 0 : first_inter_piece(fit);
    if (figure != FIGURE_FAR && piece >= 0 && piece < SLOPES - 1 && piece_until[piece] < fit->neglected * row->message)
        return false;
    return figure == FIGURE_FAR || piece <= first || bytes > piece_until[piece - 1];
}

/* The shares are scaled to give the simulated time, because paths of equal length would each count in full. */
static enum status linearise(struct fit *fit, struct row *row, const struct figures *guess,
                             const struct figures *figures, double raise)
{
    double *share = row->shares.value, seconds = row->simulated_s, sum_s = 0;
    row->shares = (struct figures){0};
    if (row->rough_segment != fit->segment)
        TRY(simulate(fit, row, figures, ROUGH, &seconds));
    for (int k = 0; k < FIGURES; k++) {
        const double step = raise * fmax(figures->value[k], RAISE * guess->value[k]);
        struct figures raised = *figures;
        double raised_s = 0;
        if (step == 0 || !may_matter(fit, row, k))
            continue;
        raised.value[k] += step;
        TRY(simulate(fit, row, &raised, ROUGH, &raised_s));
        share[k] = fmax(0, raised_s - seconds) / step;
        sum_s += share[k] * figures->value[k];
    }
    share[FIGURE_GIVEN] = figures->value[FIGURE_GIVEN] * fmax(0, seconds - sum_s);
    sum_s += share[FIGURE_GIVEN];
    for (int k = 0; sum_s > 0 && k < FIGURES; k++)
        share[k] *= row->simulated_s / sum_s / measurement_seconds(row->measured);
    return STATUS_OK;
}

/* One visit to each row that is not left out. Threads share the rows. */
struct visit {
    const struct fit *fit;
    const struct figures *guess, *figures;
    enum care care;
    double raise; /* 0 to simulate the rows; else to linearise those whose equation no longer gives that time */
    atomic_size_t next;
};

static enum status visit_row(struct fit *fit, const struct visit *visit, struct row *row)
{
    if (visit->raise == 0)
        return simulate(fit, row, visit->figures, visit->care, &row->simulated_s);
    const double seconds = equations_ratio(&row->shares, visit->figures) * measurement_seconds(row->measured);
    return fabs(seconds / row->simulated_s - 1) >= fit->neglected
               ? linearise(fit, row, visit->guess, visit->figures, visit->raise)
               : STATUS_OK;
}

/* The last rows come first, because they are usually the largest. */
static void *visit_some(void *context)
{
    struct visit *visit = context;
    struct fit own = *visit->fit;
    for (size_t taken; (taken = atomic_fetch_add(&visit->next, 1)) < own.rows;) {
        struct row *row = &own.row[own.rows - 1 - taken];
        row->failed = !row->left_out && visit_row(&own, visit, row) < 0;
    }
    return NULL;
}

/* A row that failed is visited again, so that this thread gets the message. */
static enum status visit_rows(struct fit *fit, struct visit visit)
{
    pthread_t thread[THREADS_MOST];
    int started = 0;
    cpu_set_t allowed;
    const int cores = sched_getaffinity(0, sizeof allowed, &allowed) == 0 ? CPU_COUNT(&allowed) : 1;
    visit.fit = fit;
    while (started < THREADS_MOST && started + 1 < cores &&
           pthread_create(&thread[started], NULL, visit_some, &visit) == 0)
        started++;
    (void)visit_some(&visit);
    while (started > 0)
        (void)pthread_join(thread[--started], NULL);
    for (struct row *row = fit->row; row < fit->row + fit->rows; row++)
        if (row->failed)
            TRY(visit_row(fit, &visit, row));
    return STATUS_OK;
}

/* Fit the rows that are not left out. The loss is the sum of abs(log(simulated / measured)). A slow node hides the
 * others' bandwidth, which therefore stays as it is given. */
static enum status fit_rows(struct fit *fit, enum care care, struct figures *best, double *least)
{
    struct figures guess = guess_of(fit), figures = guess;
    figures.value[FIGURE_GIVEN] = unequal_any(&fit->platform.unequal);
    if (fit->given_s_per_byte > 0) {
        figures.value[FIGURE_INTER + SLOPES] = fit->given_s_per_byte;
        guess.value[FIGURE_INTER + SLOPES] = 0;
    }
    TRY(visit_rows(fit, (struct visit){.figures = &figures, .care = ROUGH}));
    *best = figures;
    *least = INFINITY;
    for (int i = 0; i < (care == ROUGH ? 1 : ITERATIONS); i++) {
        size_t count = 0;
        double loss = 0;
        TRY(visit_rows(fit, (struct visit){.guess = &guess, .figures = &figures, .raise = RAISE / (1 + i * i)}));
        for (const struct row *row = fit->row; row < fit->row + fit->rows; row++)
            if (!row->left_out)
                fit->shares[count++] = row->shares;
        equations_solve(fit->shares, count, &guess, &figures);
        TRY(visit_rows(fit, (struct visit){.figures = &figures, .care = care}));
        for (const struct row *row = fit->row; row < fit->row + fit->rows; row++)
            loss += row->left_out ? 0 : fabs(log(row->simulated_s / measurement_seconds(row->measured)));
        const bool settled = loss < EXACT * (double)count || fabs(loss - *least) < (1 - SETTLED) * loss;
        *best = loss < *least ? figures : *best;
        *least = fmin(*least, loss);
        if (settled)
            break;
    }
    return STATUS_OK;
}

/* Only many nodes can show whether some are nearer than others. One rough iteration tells the sizes of a site apart. */
static enum status choose_sites(struct fit *fit)
{
    struct figures figures;
    double least = INFINITY, loss = 0;
    int best = 0;
    for (size_t i = 0; fit->record.nodes >= FAR_FROM && i < sizeof site_sizes / sizeof *site_sizes; i++) {
        fit->platform.site_nodes = site_sizes[i];
        TRY(fit_rows(fit, ROUGH, &figures, &loss));
        if (loss < SETTLED * least) {
            best = site_sizes[i];
            least = loss;
        }
    }
    fit->platform.site_nodes = best;
    return STATUS_OK;
}

/* Round to four significant digits. Further digits of a fitted figure are noise. */
static double rounded(double value)
{
    const double unit = value > 0 ? pow(10, floor(log10(value)) - 3) : 1;
    return round(value / unit) * unit;
}

/* Fit the rows that are not left out. Then find the errors of the others, or of all if none is left out. No row is
 * left out afterwards. */
static enum status fit_and_judge(struct fit *fit, bool left_out, struct fit_record *record, size_t *count)
{
    struct figures figures;
    double loss = 0;
    TRY(fit_rows(fit, ONCE, &figures, &loss));
    for (int k = 0; k < FIGURES; k++)
        figures.value[k] = rounded(figures.value[k]);
    apply(fit, &figures);
    for (size_t i = 0; left_out && i < fit->rows; i++)
        fit->row[i].left_out = !fit->row[i].left_out;
    TRY(visit_rows(fit, (struct visit){.figures = &figures, .care = AS_PREDICTED}));
    *count = 0;
    for (struct row *row = fit->row; row < fit->row + fit->rows; row++) {
        if (!row->left_out)
            fit->errors[(*count)++] = fabs(row->simulated_s / measurement_seconds(row->measured) - 1);
        row->left_out = false;
    }
    fit_record_errors(record, fit->errors, *count);
    return STATUS_OK;
}

/* Leave out the rows of the most nodes if smaller multi-node runs exist, else every other size. Returns which. */
static bool leave_out(struct fit *fit)
{
    bool by_nodes = false, odd = false;
    for (const struct row *row = fit->row; row < fit->row + fit->rows; row++)
        by_nodes |= row->layout.nodes > 1 && row->layout.nodes < fit->record.nodes;
    for (size_t bytes = (size_t)fit->record.smallest, next; bytes != SIZE_MAX; bytes = next, odd = !odd) {
        next = SIZE_MAX;
        for (struct row *row = fit->row; row < fit->row + fit->rows; row++) {
            const size_t own = row->measured->bytes;
            next = own > bytes && own < next ? own : next;
            if (own == bytes)
                row->left_out = by_nodes ? row->layout.nodes == fit->record.nodes : odd;
        }
    }
    return by_nodes;
}

static void add_errors(const struct fit_record *record, struct text *report)
{
    text_addf(report, ": median %ld %%, 95th percentile %ld %%\n", lround(100 * record->median),
              lround(100 * record->p95));
}

/* A link that no row uses copies the other, unless a library's fit has set it. */
static void complete_links(const struct fit *fit, struct platform *platform, struct text *report)
{
    if (platform->measured.curves > 0 || (fit->intra && fit->inter))
        return;
    if (fit->inter) {
        platform->intra = platform->inter;
        return;
    }
    platform->inter = platform->intra;
    platform->inter.seconds_per_byte = fmax(platform->inter.seconds_per_byte, 1 / nccl_mpi_rate(&platform->measured));
    text_add(report, "the rows are of one node, so the link between nodes is a guess: measure on 4 nodes\n");
}

static enum status fit_all(struct fit *fit, struct platform *platform, struct text *report)
{
    struct fit_record all = {0};
    size_t count = 0;
    if (fit->record.largest < LEAST_SPREAD * fit->record.smallest)
        return fail(STATUS_REFUSED,
                    "vectors have only %.0f to %.0f B: measure a wider range with chorale bench --sizes=8..64M",
                    fit->record.smallest, fit->record.largest);
    TRY(choose_sites(fit));
    const bool by_nodes = leave_out(fit);
    TRY(fit_and_judge(fit, true, &fit->record, &count));
    text_addf(report, "schedules: error on %zu rows left out (", count);
    text_addf(report, by_nodes ? "those of %d nodes)" : "every other size, up to %d nodes)", fit->record.nodes);
    add_errors(&fit->record, report);
    TRY(fit_and_judge(fit, false, &all, &count));
    text_addf(report, "schedules: error of the final fit on its own %zu rows", count);
    add_errors(&all, report);
    *platform = fit->platform;
    platform->measured.schedules = fit->record;
    platform->measured.schedules.own_median = all.median;
    platform->measured.schedules.own_p95 = all.p95;
    complete_links(fit, platform, report);
    return STATUS_OK;
}

enum status schedules_fit(const struct measurement *rows, size_t count, size_t segment, struct platform *platform,
                          struct text *report)
{
    struct fit fit = {.platform = *platform, .segment = segment};
    struct region memory = {0};
    enum status status;
    fit.given_s_per_byte = platform->unequal.nodes > 0 ? platform->inter.seconds_per_byte : 0;
    TRY_TO(done, NEW_IN(&memory, fit.row, count));
    TRY_TO(done, NEW_IN(&memory, fit.shares, count));
    TRY_TO(done, NEW_IN(&memory, fit.errors, count));
    fit.platform.measured.schedules.nodes = 1; /* Fitted links carry no overhead of a library. */
    collect(&fit, rows, count, report);
    if (fit.rows > 0)
        status = fit_all(&fit, platform, report);
done:
    for (size_t i = 0; i < fit.rows; i++)
        row_release(&fit.row[i]);
    region_release(&memory);
    return status;
}
