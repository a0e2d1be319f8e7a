/* fuzz_trees.c - fuzzes the reader of chorale invent's files. Every input must yield an error message, or a schedule that
 * the verifier proves.
 *
 * Use --seconds=300 for a longer run. Inputs depend only on the seed and their number, so --from=N --count=1 reproduces a
 * crash, and prints the input. */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/spec.h"
#include "algos/verify/verify.h"
#include "base/clock.h"
#include "base/rng.h"

enum { WORKERS = 6, CHUNKS = 4, BYTES = 4096 };

static const char *const words[] = {
    "chorale-trees", "size", "workers=", "chunks=", "4096", "-1", "99999999999999999999", "#", "\r", "\n", "\t", " ",
    "\xc2\xa0",      "1e3",  "0.5",      "="};

struct input {
    uint64_t seed, draws;
    int workers;
    char text[BYTES];
    size_t length;
};

static size_t below(struct input *input, size_t bound)
{
    return bound == 0 ? 0 : (size_t)rng_below(input->seed, input->draws++, bound);
}

static void replace(struct input *input, size_t at, size_t gone, const char *with, size_t length)
{
    gone = gone < input->length - at ? gone : input->length - at;
    if (input->length - gone + length >= BYTES)
        return;
    memmove(input->text + at + length, input->text + at + gone, input->length - at - gone + 1);
    memcpy(input->text + at, with, length);
    input->length += length - gone;
}

/* Write a correct file, with random trees for both phases and the chunks interleaved. */
static void generate(struct input *input)
{
    const int workers = input->workers = 1 + (int)below(input, WORKERS), chunks = 1 + (int)below(input, CHUNKS);
    int order[CHUNKS][WORKERS] = {{0}}, sent[CHUNKS] = {};
    input->length =
        (size_t)snprintf(input->text, BYTES, "chorale-trees 1\nsize workers=%d chunks=%d\n", workers, chunks);
    for (int c = 0; c < chunks; c++)
        for (int r = 0; r < workers; r++) {
            const size_t other = below(input, (size_t)r + 1);
            order[c][r] = order[c][other];
            order[c][other] = r;
        }
    for (int left = 2 * (workers - 1) * chunks; left > 0;) {
        const size_t c = below(input, (size_t)chunks);
        if (sent[c] == 2 * (workers - 1))
            continue;
        const bool up = sent[c] < workers - 1;
        const int at = up ? workers - 1 - sent[c] : sent[c] - workers + 2;
        const int child = order[c][at], parent = order[c][below(input, (size_t)at)];
        input->length += (size_t)snprintf(input->text + input->length, BYTES - input->length, "%zu %d %d\n", c,
                                          up ? child : parent, up ? parent : child);
        sent[c]++;
        left--;
    }
}

static size_t some_line(struct input *input)
{
    size_t at = below(input, input->length);
    while (at > 0 && input->text[at - 1] != '\n')
        at--;
    return at;
}

static void mutate(struct input *input)
{
    const size_t kind = below(input, 8), at = below(input, input->length), line = some_line(input);
    const char *word = words[below(input, countof(words))];
    const char byte = (char)below(input, 256), digit = (char)('0' + below(input, WORKERS));
    char moved[7] = "";
    (void)snprintf(moved, sizeof moved, "%.6s", input->text + line);
    if (kind == 0)
        replace(input, at, 1, &byte, 1);
    else if (kind == 1)
        replace(input, at, below(input, 8), word, strlen(word));
    else if (kind == 2)
        replace(input, at, BYTES, "", 0);
    else if (kind <= 4 && line + 4 < input->length)
        replace(input, line + 2 * below(input, 3), 1, &digit, 1);
    if (kind == 5 || kind == 6) /* 5 drops a line, 6 moves it, and 7 repeats it. */
        replace(input, line, strlen(moved), "", 0);
    if (kind >= 6)
        replace(input, some_line(input), 0, moved, strlen(moved));
}

static enum status copy_input(void *context, const char *, char **text, size_t *length)
{
    const struct input *input = context;
    TRY(NEW(*text, input->length + 1));
    memcpy(*text, input->text, *length = input->length);
    return STATUS_OK;
}

/* Returns true if the reader accepts the input. */
static bool try(struct input *input, bool correct)
{
    struct spec spec;
    struct layout layout;
    struct shape *shape = nullptr;
    struct verify_result proof = {.reason = "a correct file was refused, or a wrong one without a message"};
    if (layout_flat(input->workers, &layout) < 0 || spec_parse("trees:file=fuzzed", &spec) < 0)
        abort();
    status_clear();
    const bool taken =
        spec_read_files(&spec, copy_input, input) >= 0 && spec_shape(&spec, &layout, 0, 100, &shape) >= 0;
    if (taken ? verify_shape(shape, &proof) < 0 || !proof.ok : correct || status_message()[0] == '\0') {
        fprintf(stderr, "fuzz_trees: %s: %s\n%s\n", proof.reason, status_message(), input->text);
        abort();
    }
    shape_destroy(shape);
    spec_release(&spec);
    layout_release(&layout);
    return taken;
}

static unsigned long long argument(int argc, char **argv, const char *key, unsigned long long standard)
{
    for (int i = 1; i < argc; i++)
        if (strncmp(argv[i], key, strlen(key)) == 0)
            return strtoull(argv[i] + strlen(key), nullptr, 10);
    return standard;
}

int main(int argc, char **argv)
{
    const unsigned long long seconds = argument(argc, argv, "--seconds=", 0), seed = argument(argc, argv, "--seed=", 1);
    const unsigned long long from = argument(argc, argv, "--from=", 0);
    const unsigned long long count = argument(argc, argv, "--count=", seconds > 0 ? UINT64_MAX : 10000);
    const double begun_s = clock_seconds();
    unsigned long long ran = 0, taken = 0;
    for (; ran < count && (seconds == 0 || clock_seconds() - begun_s < (double)seconds); ran++) {
        struct input input = {.seed = rng_u64(seed, from + ran)};
        generate(&input);
        const size_t mutations = below(&input, 4);
        for (size_t i = 0; i < mutations; i++)
            mutate(&input);
        if (count == 1)
            (void)fwrite(input.text, 1, input.length, stdout);
        taken += try(&input, mutations == 0);
    }
    printf("fuzz_trees: seed %llu: %llu inputs from %llu, %llu of them an allreduce\n", seed, ran, from, taken);
    return taken > 0 || count == 1 ? 0 : 1;
}
