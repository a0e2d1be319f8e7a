/* schedule_parameters.c - says what the fitted parameters mean for a platform and for a row, and guesses them.
 *
 * The cost of a link is piecewise linear in a message's bytes. Its parameters are a latency, and then a slope in seconds
 * per byte for each piece. The last piece has no end. */
#include <math.h>

#include "sim/fit/schedule_fit.h"

constexpr double CACHE_BYTES =
    24e6;                        /* This cache size was chosen on Leonardo's times, which jump between 8 and 32 MiB. */
constexpr int SENT_PER_BYTE = 2; /* In an allreduce, a worker sends about twice its vector. */
constexpr double INTRA_GUESS =
    0.25; /* If no row of one node is faster, the link within nodes starts at this share of the costs. */
constexpr double MINOR_GUESS =
    0.125; /* The costs per byte of reducing, staging and fanning out start at this share of a slope. */

/* These are the places of a link's parameters, counted from FIGURE_INTRA or FIGURE_INTER. */
enum { LINK_LATENCY = 0, LINK_FIRST_SLOPE = 1 };
enum { LAST_PIECE = SLOPES - 1 };

static const double piece_end_bytes[LAST_PIECE] = {64, 512, 4096, 32768, 262144, 2097152};

/* TCP between nodes gets one slope. Rate limiters let short bursts pass, so a few small messages seem faster than a
 * stream of them can be. Long messages travel as segments, so their length does not matter either. */
static int first_inter_piece(const struct schedule_fit *fit)
{
    return fit->platform.fair ? LAST_PIECE : 0;
}

/* ---- the platform ---- */

static void apply_link(const double *link_parameters, int first_piece, struct link *link, struct pieces *pieces)
{
    const double *slope = link_parameters + LINK_FIRST_SLOPE;
    *link = (struct link){.latency_s = link_parameters[LINK_LATENCY], .seconds_per_byte = slope[LAST_PIECE]};
    pieces->count = LAST_PIECE - first_piece;
    for (int k = 0; k < pieces->count; k++) {
        pieces->until[k] = piece_end_bytes[first_piece + k];
        pieces->seconds_per_byte[k] = slope[first_piece + k];
    }
}

void fit_apply_parameters(struct schedule_fit *fit, const struct figures *parameters)
{
    const double *value = parameters->value;
    struct platform *platform = &fit->platform;
    if (fit->uses_intra)
        apply_link(value + FIGURE_INTRA, 0, &platform->intra, &platform->intra_pieces);
    if (fit->uses_inter)
        apply_link(value + FIGURE_INTER, first_inter_piece(fit), &platform->inter, &platform->inter_pieces);
    platform->far.latency_s = value[FIGURE_INTER + LINK_LATENCY] + value[FIGURE_FAR];
    platform->reduce_s_per_byte = value[FIGURE_REDUCE];
    platform->beyond.reduce_s_per_byte = value[FIGURE_REDUCE_BEYOND];
    platform->beyond.stage_s_per_byte = value[FIGURE_STAGE];
    platform->fanout_s_per_byte = value[FIGURE_FANOUT];
}

static bool some_row_exceeds_cache(const struct schedule_fit *fit)
{
    for (const struct fit_row *row = fit->row; row < fit->row + fit->rows; row++)
        if (!row->held_out && (double)row->measured->bytes > CACHE_BYTES)
            return true;
    return false;
}

void fit_choose_cache(struct schedule_fit *fit)
{
    fit->platform.beyond.cache = some_row_exceeds_cache(fit) ? CACHE_BYTES : 0;
}

/* ---- the first guess ---- */

/* The fastest round and the fastest byte among the fitted rows. */
struct survey {
    struct link fastest;       /* of all of them */
    struct link fastest_inter; /* of those on several nodes */
    bool has_inter;            /* Some row is of several nodes. */
    bool has_fanout;           /* Some such row fans out. */
    bool has_no_fanout;        /* Some such row does not. */
};

static void keep_fastest(struct link *fastest, const struct fit_row *row)
{
    const double seconds = measurement_seconds(row->measured);
    const double latency_s = seconds / fmax(1, row->shape->rounds);
    const double seconds_per_byte = seconds / (double)row->measured->bytes / SENT_PER_BYTE;
    fastest->latency_s = fmin(fastest->latency_s, latency_s);
    fastest->seconds_per_byte = fmin(fastest->seconds_per_byte, seconds_per_byte);
}

static struct survey survey_rows(const struct schedule_fit *fit)
{
    const struct link slowest = {.latency_s = INFINITY, .seconds_per_byte = INFINITY};
    struct survey survey = {.fastest = slowest, .fastest_inter = slowest};
    for (const struct fit_row *row = fit->row; row < fit->row + fit->rows; row++) {
        if (row->held_out)
            continue;
        keep_fastest(&survey.fastest, row);
        if (!fit_row_uses_inter(row))
            continue;
        keep_fastest(&survey.fastest_inter, row);
        survey.has_inter = true;
        if (row->fans_out)
            survey.has_fanout = true;
        else
            survey.has_no_fanout = true;
    }
    return survey;
}

static struct link guess_intra(const struct survey *survey)
{
    struct link intra = survey->fastest;
    const bool fastest_is_inter =
        survey->has_inter && survey->fastest.seconds_per_byte == survey->fastest_inter.seconds_per_byte;
    if (fastest_is_inter) {
        intra.latency_s *= INTRA_GUESS;
        intra.seconds_per_byte *= INTRA_GUESS;
    }
    return intra;
}

static void set_link_parameters(double *link_parameters, int first_piece, struct link link)
{
    link_parameters[LINK_LATENCY] = link.latency_s;
    for (int piece = first_piece; piece <= LAST_PIECE; piece++)
        link_parameters[LINK_FIRST_SLOPE + piece] = link.seconds_per_byte;
}

struct figures fit_guess_parameters(const struct schedule_fit *fit)
{
    const struct survey survey = survey_rows(fit);
    const struct link inter = survey.has_inter ? survey.fastest_inter : survey.fastest;
    struct figures guess = {};
    if (fit->uses_intra)
        set_link_parameters(guess.value + FIGURE_INTRA, 0, guess_intra(&survey));
    if (fit->uses_inter)
        set_link_parameters(guess.value + FIGURE_INTER, first_inter_piece(fit), inter);
    if (fit->platform.site_nodes > 0)
        guess.value[FIGURE_FAR] = inter.latency_s;

    const double memory_s_per_byte = MINOR_GUESS * survey.fastest.seconds_per_byte;
    guess.value[FIGURE_REDUCE] = memory_s_per_byte;
    if (some_row_exceeds_cache(fit)) {
        guess.value[FIGURE_REDUCE_BEYOND] = memory_s_per_byte;
        if (fit->platform.whole_messages)
            guess.value[FIGURE_STAGE] = memory_s_per_byte;
    }

    /* Only rows of both kinds can tell the cost of fanning out from the link's slope. */
    const bool shows_fanout = survey.has_fanout && survey.has_no_fanout && !fit->hides_fanout;
    if (fit->platform.fair && shows_fanout)
        guess.value[FIGURE_FANOUT] = MINOR_GUESS * inter.seconds_per_byte;
    return guess;
}

/* ---- a row's parameters ---- */

/* `place` counts from the link's first parameter. */
static bool link_parameter_may_matter(const struct schedule_fit *fit, const struct fit_row *row, int place,
                                      int first_piece)
{
    if (place == LINK_LATENCY)
        return true;
    const int piece = place - LINK_FIRST_SLOPE;
    const bool is_negligible = piece < LAST_PIECE && piece_end_bytes[piece] < fit->tolerance * row->largest_message;
    if (is_negligible)
        return false;
    if (piece <= first_piece)
        return true;
    const double piece_start = piece_end_bytes[piece - 1];
    return (double)row->measured->bytes > piece_start;
}

bool fit_parameter_may_matter(const struct schedule_fit *fit, const struct fit_row *row, int parameter)
{
    if (parameter < FIGURE_INTER)
        return fit_row_uses_intra(row) && link_parameter_may_matter(fit, row, parameter - FIGURE_INTRA, 0);
    if (parameter < FIGURE_FAR)
        return fit_row_uses_inter(row) &&
               link_parameter_may_matter(fit, row, parameter - FIGURE_INTER, first_inter_piece(fit));

    const bool exceeds_cache = platform_beyond_cache(&fit->platform, (double)row->measured->bytes);
    switch (parameter) {
    case FIGURE_FAR:
        return fit_row_uses_inter(row);
    case FIGURE_REDUCE:
        return !exceeds_cache;
    case FIGURE_REDUCE_BEYOND:
    case FIGURE_STAGE:
        return exceeds_cache;
    case FIGURE_FANOUT:
        return row->fans_out;
    default:
        return false;
    }
}
