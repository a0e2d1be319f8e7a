/* fuzz_stored.c - fuzzes the readers of checkpoints, summaries and library states, including their upgrades.
 *
 * Inputs are mutations of the releases' files (tests/stored/RUNS.md) with valid checksums, so that they reach the code
 * behind those. A reader must succeed or report the file. An input depends only on --seed and its number. Reproduce a
 * crash with --from=N --count=1. For a long run use --seconds=N. */
#include <glob.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <zlib.h>

#include "base/clock.h"
#include "base/file.h"
#include "base/hash.h"
#include "base/rng.h"
#include "nn/train/files/checkpoint_upgrade.h"
#include "nn/train/files/inherit.h"
#include "nn/train/files/metrics.h"
#include "nn/train/files/summary_upgrade.h"
#include "nn/train/settings.h"
#include "tests/stored/states.h"

#define RELEASED CHORALE_SOURCE_DIR "/tests/stored/"
enum { COUNT = 1500, MOST_SEEDS = 128, SECTION_BYTES = 1024, PARAMETERS_KEPT = 64 };

static char folder[] = "/tmp/chorale-fuzz-XXXXXX";
static unsigned long long number;
static uint64_t key, counter;

static void require(bool good, const char *what)
{
    if (good)
        return;
    fprintf(stderr, "fuzz_stored: input %llu: %s: %s\n", number, what, status_message());
    abort();
}

static size_t below(size_t bound)
{
    return (size_t)rng_below(key, counter++, bound);
}

/* ---- mutations ---- */

static json_t *odd_value(void)
{
    static const char *const texts[] = {"null",
                                        "true",
                                        "-1",
                                        "0",
                                        "1",
                                        "2",
                                        "3",
                                        "4",
                                        "1e308",
                                        "-0.5",
                                        "[]",
                                        "{}",
                                        "9223372036854775807",
                                        "-9223372036854775808",
                                        "\"\"",
                                        "\"gossip:\"",
                                        "[1]",
                                        "\"rhd:order=[\"",
                                        "\"auto:costs=\"",
                                        "\"gossip:graph=[ring:over=nodes]\""};
    return json_loads(texts[below(countof(texts))], JSON_DECODE_ANY, nullptr);
}

static json_t *mutated_string(const json_t *string)
{
    char text[256];
    const size_t length = (size_t)snprintf(text, sizeof text, "%.200s ", json_string_value(string));
    text[below(length)] = ":,=[]#-a0"[below(10)];
    return json_name(text);
}

/* Change or delete one member at any depth. The list of sections is left to write_input(). */
static void mutate_json(json_t *object)
{
    static const char *const favourites[] = {"options", "allreduce", "metrics", "first_version", "summary_version"};
    const char *name = favourites[below(countof(favourites))];
    void *at = json_object_iter(object);
    for (size_t k = at != nullptr ? below(json_object_size(object)) : 0; k > 0; k--)
        at = json_object_iter_next(object, at);
    if (at != nullptr && below(3) > 0)
        name = json_object_iter_key(at);
    json_t *member = json_object_get(object, name);
    if (json_is_object(member) && below(4) > 0)
        mutate_json(member);
    else if (below(4) == 0)
        (void)json_object_del(object, name);
    else
        (void)json_object_set_new(object, name,
                                  json_is_string(member) && below(2) ? mutated_string(member) : odd_value());
}

static void mutate_bytes(unsigned char *bytes, size_t length)
{
    static const unsigned char odd[] = {0, 1, 2, 3, 0x7f, 0x80, 0xf0, 0xff};
    for (size_t k = length > 0 ? below(4) : 0; k > 0; k--)
        bytes[below(length)] = odd[below(sizeof odd)];
}

/* ---- checkpoints ---- */

/* A checkpoint without its vectors. It keeps one section, which is the metrics or the residuals. */
static struct seed {
    int version;
    json_t *header;
    const char *section;
    unsigned char data[SECTION_BYTES];
    size_t bytes;
} seeds[MOST_SEEDS];
static size_t seed_count;

static void add_seed(struct checkpoint *checkpoint, int version)
{
    static const char *const sections[] = {"metrics", "step times"};
    require(seed_count < MOST_SEEDS, "too many files");
    struct seed *seed = &seeds[seed_count++];
    *seed = (struct seed){.version = version, .header = json_deep_copy(checkpoint_header(checkpoint))};
    seed->section = sections[version >= 4];
    if (checkpoint_has(checkpoint, seed->section, &seed->bytes)) {
        require(seed->bytes <= SECTION_BYTES &&
                    checkpoint_read(checkpoint, seed->section, seed->data, seed->bytes) >= 0,
                "a release's metrics");
    } else {
        seed->section = "residuals";
        seed->bytes = 2 * sizeof(float) * PARAMETERS_KEPT;
    }
    if (version >= 4)
        (void)json_object_set_new(seed->header, "version", json_integer(version));
}

static void read_seeds(void)
{
    glob_t found;
    require(glob("*/*/[cf][hi]*", 0, nullptr, &found) == 0, "the releases' checkpoints");
    for (size_t k = 0; k < found.gl_pathc; k++) {
        struct checkpoint *checkpoint;
        require(checkpoint_open(found.gl_pathv[k], &checkpoint) >= 0, found.gl_pathv[k]);
        add_seed(checkpoint, checkpoint_version(checkpoint));
        require(checkpoint_upgrade(checkpoint) >= 0, found.gl_pathv[k]);
        add_seed(checkpoint, CHECKPOINT_VERSION);
        checkpoint_close(checkpoint);
    }
    globfree(&found);
}

static void write_input(struct seed seed)
{
    json_t *header = json_deep_copy(seed.header);
    for (size_t k = below(3); k > 0; k--)
        mutate_json(header);
    mutate_bytes(seed.data, seed.bytes);
    seed.bytes = below(6) == 0 ? below(SECTION_BYTES) : seed.bytes;
    (void)json_object_set_new(header, "sections",
                              json_pack("[{ss sI so}]", "name", seed.section, "bytes", (json_int_t)seed.bytes, "crc32",
                                        json_sprintf("%08x", (unsigned)crc32_z(0, seed.data, seed.bytes))));
    char *text = json_dumps(header, JSON_COMPACT);
    FILE *file = fopen("input", "w");
    require(text != nullptr && file != nullptr, "writing");
    fprintf(file, "chorale checkpoint %d, header %010zu bytes, crc32 %08x\n%s",
            below(10) == 0 ? (int)below(7) : seed.version, strlen(text),
            (unsigned)crc32_z(0, (const unsigned char *)text, strlen(text)), text);
    require(fwrite(seed.data, 1, seed.bytes, file) == seed.bytes && fclose(file) == 0, "writing");
    free(text);
    json_decref(header);
}

static void try_inheriting(void)
{
    static const char *const specs[] = {"rhd", "gossip", "ring", "diloco:period=2,inner=rhd"};
    struct option_values options;
    struct text changes = {};
    int version = 0, data_rules = 0;
    require(option_values_init(&options, settings_options()) >= 0 && option_set(&options, "resume", "input") >= 0 &&
                option_set(&options, "allreduce", specs[below(4)]) >= 0 &&
                inherit_options(&options, &version, &data_rules, &changes) >= 0 && version < CHECKPOINT_VERSION,
            "inheriting");
    text_release(&changes);
    option_values_release(&options);
}

static bool try_checkpoint(void)
{
    static const struct bucket buckets[] = {{.offset = 24, .count = PARAMETERS_KEPT - 24}, {.offset = 0, .count = 24}};
    struct checkpoint *checkpoint;
    struct metrics_mark mark, again;
    size_t bytes;
    write_input(seeds[below(seed_count)]);
    try_inheriting();
    bool good = checkpoint_open("input", &checkpoint) >= 0 && checkpoint_upgrade(checkpoint) >= 0;
    if (good && checkpoint_has(checkpoint, "residuals", &bytes))
        good = checkpoint_upgrade_residuals(checkpoint, buckets, 2) >= 0;
    require(good ? checkpoint_verify(checkpoint) >= 0 : strstr(status_message(), "input") != nullptr, "a checkpoint");
    if (good && metrics_mark_parse(json_object_get(checkpoint_header(checkpoint), "metrics"), 3, &mark)) {
        json_t *written = metrics_mark_json(&mark);
        require(metrics_mark_parse(written, 3, &again), "written metrics");
        json_t *rewritten = metrics_mark_json(&again);
        require(json_equal(written, rewritten), "metrics that were read back");
        json_decref(written);
        json_decref(rewritten);
    }
    checkpoint_close(checkpoint);
    return good;
}

/* ---- summaries ---- */

static bool try_summary(void)
{
    json_t *summary =
        json_load_file(below(2) ? "e98d41f/gossip-int8/summary.json" : "81d4c50/diloco/summary.json", 0, nullptr);
    json_t *upgraded;
    require(summary != nullptr, "a release's summary");
    for (size_t k = below(8); k > 0; k--)
        mutate_json(summary);
    const bool good = summary_upgrade(summary, &upgraded) >= 0;
    require(!good || json_is_string(json_object_get(upgraded, "allreduce")), "a summary without a spec");
    json_decref(upgraded);
    json_decref(summary);
    return good;
}

/* ---- library states ---- */

static bool load_mutated(chorale_method *method, int rank, const char *good, size_t bytes)
{
    const size_t length = below(16) == 0 ? below(bytes) : bytes;
    unsigned char *state = malloc(length + 1);
    require(state != nullptr, "memory");
    memcpy(state, good, length);
    if (below(3) == 0)
        mutate_bytes(state, length < 64 || below(4) == 0 ? length : 64);
    if (length >= sizeof(uint64_t) && below(8) > 0) {
        const uint64_t checksum = hash_quick(state + sizeof checksum, length - sizeof checksum);
        memcpy(state, &checksum, sizeof checksum);
    }
    const bool loaded = chorale_method_load(method, rank, state, length) == CHORALE_OK;
    free(state);
    return loaded;
}

/* Each state is loaded as the release wrote it, and again as this version writes it. Some meet another method. */
static bool try_state(void)
{
    const struct released_state *run = &released_states[below(RELEASED_STATES)];
    const chorale_method_options options =
        states_options(below(8) == 0 ? &released_states[below(RELEASED_STATES)] : run);
    chorale_method *first, *second;
    char path[sizeof RELEASED + 64], *file, state[4096];
    size_t length;
    bool good = true;
    (void)snprintf(path, sizeof path, RELEASED "81d4c50/states/%s", run->file);
    require(file_read(path, 1 << 16, &file, &length) >= 0, path);
    require(chorale_method_open(nullptr, &options, &first) == 0 && chorale_method_open(nullptr, &options, &second) == 0,
            path);
    const size_t bytes = length / STATES_WORKERS - STATES_COUNT * sizeof(float);
    for (int rank = 0; rank < STATES_WORKERS; rank++) {
        good = load_mutated(first, rank, file + (size_t)rank * bytes, bytes) && good;
        require(chorale_method_save(first, rank, state) == CHORALE_OK, "saving after a load");
        good = load_mutated(second, rank, state, chorale_method_describe(first)->state_bytes) && good;
    }
    (void)states_train(first, 0); /* Forged numbers may fail the step, but must not crash it. */
    (void)states_train(second, 0);
    chorale_method_close(first);
    chorale_method_close(second);
    free(file);
    return good;
}

/* ---- driver ---- */

static unsigned long long argument(int argc, char **argv, const char *name, unsigned long long standard)
{
    for (int i = 1; i < argc; i++)
        if (strncmp(argv[i], name, strlen(name)) == 0)
            return strtoull(argv[i] + strlen(name), nullptr, 10);
    return standard;
}

int main(int argc, char **argv)
{
    static bool (*const kinds[])(void) = {try_checkpoint, try_checkpoint, try_summary, try_state};
    enum { KINDS = countof(kinds) };
    const unsigned long long seed = argument(argc, argv, "--seed=", 1), from = argument(argc, argv, "--from=", 0);
    const unsigned long long count = argument(argc, argv, "--count=", COUNT),
                             seconds = argument(argc, argv, "--seconds=", 0);
    const double until = clock_seconds() + (double)seconds;
    unsigned long long good[KINDS] = {};
    char command[64];
    require(mkdtemp(folder) != nullptr && chdir(folder) == 0, "setting up");
    require(system("for r in e98d41f 81d4c50; do mkdir $r && tar --no-same-owner -mxzf '" RELEASED
                   "'$r/runs.tar.gz -C $r || exit; done") == 0,
            "unpacking");
    read_seeds();
    for (number = from; seconds > 0 ? clock_seconds() < until : number < from + count; number++) {
        key = rng_key(seed, "stored", number, 0);
        counter = 0;
        good[number % KINDS] += kinds[number % KINDS]();
    }
    printf("fuzz_stored: seed %llu, %llu inputs; accepted %llu checkpoints, %llu summaries, %llu sets of states\n",
           seed, number - from, good[0] + good[1], good[2], good[3]);
    for (size_t k = 0; k < seed_count; k++)
        json_decref(seeds[k].header);
    (void)snprintf(command, sizeof command, "rm -rf %s", folder);
    return system(command) == 0 && (number - from < 400 || (good[0] > 0 && good[2] > 0 && good[3] > 0)) ? 0 : 1;
}
