/* test_data.c - chorale data, and training on its output. */
#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/file.h"
#include "nn/data/data.h"
#include "nn/data/fetch.h"
#include "tests/cli/support_program.h"

#define IMAGES CHORALE_SOURCE_DIR "/tests/nn/golden/images.txt"

TestSuite(data, .init = program_setup, .fini = program_teardown);

/* Create a CIFAR-100 set with 40 + 10 black images. The first of each part has class 1, and the others class 0. */
static void make_set(void)
{
    struct outcome outcome;
    script_run("mkdir set && printf '\\0\\1' | tee set/train.bin >set/test.bin && "
               "truncate -s 122960 set/train.bin && truncate -s 30740 set/test.bin",
               &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
    outcome_release(&outcome);
}

static long long number(const json_t *document, const char *key)
{
    const json_t *value = json_object_get(document, key);
    cr_assert(json_is_integer(value), "%s is missing", key);
    return (long long)json_integer_value(value);
}

static const char *text(const json_t *document, const char *key)
{
    const json_t *value = json_object_get(document, key);
    cr_assert(json_is_string(value), "%s is missing", key);
    return json_string_value(value);
}

Test(data, inspect_reports_counts_and_loading_speed)
{
    make_set();
    json_t *document = program_json("data inspect set --decode --loaders=1 --json");
    cr_expect_str_eq(text(document, "format"), "cifar");
    cr_expect_eq(number(document, "train_images"), 40);
    cr_expect_eq(number(document, "test_images"), 10);
    cr_expect_eq(number(document, "classes"), 100);
    cr_expect_eq(number(document, "looked_at"), 50);
    cr_expect_eq(number(document, "bad_images"), 0);
    const json_t *rates = json_object_get(document, "decode");
    cr_assert_eq(json_array_size(rates), 1);
    cr_expect_gt(json_number_value(json_object_get(json_array_get(rates, 0), "images_per_s")), 0);
    json_decref(document);
}

/* Write a valid JPEG file, grey.jpg. */
static void make_picture(void)
{
    struct outcome outcome;
    script_run(
        "${PYTHON:-python3} -c 'import sys\n"
        "for line in open(sys.argv[1]):\n"
        "    words = line.split()\n"
        "    if words[:2] == [\"file\", \"grey\"]: open(\"grey.jpg\", \"wb\").write(bytes.fromhex(words[2]))' '" IMAGES
        "'",
        &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
    outcome_release(&outcome);
}

/* Every second image is empty, so checking a neighbour by mistake changes the count of bad images. */
Test(data, inspect_looks_at_every_image_once)
{
    static const int counts[] = {49, 98, 103, 107};
    make_picture();
    for (int k = 0; k < 8; k++) {
        const int count = counts[k / 2], empty = (count + k % 2) / 2;
        struct outcome outcome;
        char script[300];
        (void)snprintf(
            script, sizeof script,
            "rm -rf set && mkdir -p set/train/a && for i in $(seq 100 %d); do "
            "if [ $((i %% 2)) = %d ]; then touch set/train/a/$i.jpg; else cp grey.jpg set/train/a/$i.jpg; fi; done",
            99 + count, 1 - k % 2);
        script_run(script, &outcome);
        cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
        outcome_release(&outcome);
        json_t *document = program_json("data inspect set --json");
        cr_expect_eq(number(document, "looked_at"), count);
        cr_expect_eq(number(document, "bad_images"), empty, "%d of %d", empty, count);
        json_decref(document);
    }
}

/* Train a few steps and return the parameter hash. */
static char *trained(const char *words)
{
    char command[300];
    (void)snprintf(command, sizeof command,
                   "train -n 2 --model=cnn --image-size=16 --batch=4 --steps=6 --threads=1 --json %s", words);
    json_t *summary = program_json(command);
    const json_t *hashes = json_object_get(summary, "parameter_hash");
    cr_expect_str_eq(json_string_value(json_array_get(hashes, 0)), json_string_value(json_array_get(hashes, 1)));
    char *hash = strdup(json_string_value(json_array_get(hashes, 0)));
    json_decref(summary);
    return hash;
}

Test(data, pack_trains_like_its_source_with_any_number_of_loaders)
{
    struct outcome outcome;
    make_set();
    program_run("data pack set --out=set.pack", &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect_not_null(strstr(outcome.out, "40 + 10 images of 32 x 32 x 3 bytes"), "%s", outcome.out);
    outcome_release(&outcome);
    char *set = trained("--data=set --out=a"), *pack = trained("--data=set.pack --out=b");
    char *ahead = trained("--data=pack:set.pack --out=c --loaders=3");
    cr_expect_str_eq(set, pack);
    cr_expect_str_eq(set, ahead);
    free(set);
    free(pack);
    free(ahead);
}

Test(data, synthetic_images_train_and_are_not_evaluated)
{
    json_t *summary =
        program_json("train -n 1 --model=cnn --image-size=16 --batch=4 --steps=3 --data=synthetic --json");
    const json_t *data = json_object_get(summary, "data");
    cr_expect_str_eq(text(data, "format"), "synthetic");
    cr_expect_eq(number(data, "test_images"), 0);
    cr_expect(json_is_null(json_object_get(summary, "top1")));
    json_decref(summary);
    /* One worker on synthetic data should only compute. Retry, because machine load can inflate a wait. */
    double waited = INFINITY, exposed = INFINITY;
    for (int run = 0; run < 10 && (waited >= 0.5 || exposed >= 0.1); run++) {
        summary = program_json(
            "train -n 1 --model=resnet18 --image-size=64 --batch=8 --steps=4 --data=synthetic --eval=never --json");
        const double compute = number_of(summary, "compute_ms");
        waited = fmin(waited, number_of(json_object_get(summary, "data"), "wait_ms") / compute);
        exposed = fmin(exposed, number_of(summary, "exposed_ms") / compute);
        json_decref(summary);
    }
    cr_expect_lt(waited, 0.5);
    cr_expect_lt(exposed, 0.1);
}

/* An empty evaluation must not be reported as a diverged model. */
Test(data, skips_evaluation_when_no_test_image_decodes)
{
    struct outcome outcome;
    make_picture();
    script_run("mkdir -p set/train/a set/val/a && for i in 1 2 3 4; do cp grey.jpg set/train/a/$i.jpg; done && "
               "echo torn >set/val/a/1.jpg && echo torn >set/val/a/2.jpg",
               &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
    outcome_release(&outcome);
    program_run(
        "train -n 2 --model=cnn --image-size=16 --batch=2 --steps=2 --threads=1 --data=set --check-data=no --json",
        &outcome);
    if (strstr(outcome.err, "libjpeg") != nullptr)
        cr_skip_test("built without libjpeg-turbo");
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    json_t *summary = json_loads(outcome.out, 0, nullptr);
    cr_assert_not_null(summary);
    cr_expect(json_is_null(json_object_get(summary, "top1")));
    json_decref(summary);
    outcome_release(&outcome);
    program_run("train -n 2 --model=cnn --image-size=16 --batch=2 --steps=2 --threads=1 --data=set --check-data=no",
                &outcome);
    cr_expect_not_null(strstr(outcome.out, "no test image could be decoded"), "%s", outcome.out);
    cr_expect_null(strstr(outcome.out, "nan"), "%s", outcome.out);
    outcome_release(&outcome);
}

/* Train and return the peak resident memory of a worker in KiB. */
static long resident(const char *words)
{
    struct outcome outcome;
    char script[500];
    (void)snprintf(script, sizeof script,
                   "${PYTHON:-python3} -c 'import resource, subprocess, sys; "
                   "subprocess.run(sys.argv[1:], check=True, stdout=subprocess.DEVNULL); "
                   "print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)' \"$CHORALE\" train -n 2 --model=cnn "
                   "--image-size=16 --batch=4 --threads=1 --loaders=2 --checkpoint=50 --data=set %s",
                   words);
    script_run(script, &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
    const long most = strtol(outcome.out, nullptr, 10);
    outcome_release(&outcome);
    cr_assert_gt(most, 0);
    return most;
}

/* Epochs have 5 steps, with evaluations and checkpoints. Only the per-step metrics may accumulate. */
Test(data, memory_does_not_grow_with_epochs)
{
    make_set();
    const long few = resident("--epochs=20 --out=few"), many = resident("--epochs=200 --out=many");
    cr_expect_leq(many - few, 4096, "%ld KiB after 100 steps, %ld KiB after 1000", few, many);
}

/* Folder names are arbitrary bytes, but JSON must be UTF-8 and the text output needs one line per name. */
Test(data, escapes_names_with_arbitrary_bytes)
{
    struct outcome outcome;
    script_run("mkdir -p set/train && cd set/train && mkdir \"$(printf 'a\\377')\" \"$(printf 'b\\nc')\" && "
               "echo no >\"$(printf 'a\\377/1\\n2.jpg')\"",
               &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
    outcome_release(&outcome);
    json_t *document = program_json("data inspect set --json");
    const json_t *names = json_object_get(document, "class_names"), *bad = json_object_get(document, "bad");
    cr_assert(json_array_size(names) == 2 && json_array_size(bad) == 1);
    cr_expect_str_eq(json_string_value(json_array_get(names, 0)), "a\\xff");
    cr_expect_str_eq(json_string_value(json_array_get(names, 1)), "b\nc");
    cr_expect_str_eq(text(json_array_get(bad, 0), "name"), "set/train/a\\xff/1\n2.jpg");
    json_decref(document);
    program_run("data inspect set", &outcome);
    cr_expect_not_null(strstr(outcome.out, "  1 b?c: 0 + 0\n"), "%s", outcome.out);
    cr_expect_not_null(strstr(outcome.out, "/1?2.jpg: not a JPEG file"), "%s", outcome.out);
    outcome_release(&outcome);
}

/* Run `commands` with $URL set to a server on loopback that serves the folder `served`. */
static void with_server(const char *commands, struct outcome *outcome)
{
    struct text script = {};
    text_addf(&script,
              "unset http_proxy all_proxy ALL_PROXY; export XDG_CACHE_HOME=$PWD/cache; \"${PYTHON:-python3}\" -c '\n"
              "import functools, http.server, os, subprocess, sys, threading\n"
              "handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=\"served\")\n"
              "handler.func.log_message = lambda *words: None\n"
              "server = http.server.HTTPServer((\"127.0.0.1\", 0), handler)\n"
              "threading.Thread(target=server.serve_forever, daemon=True).start()\n"
              "os.environ[\"URL\"] = f\"http://127.0.0.1:{server.server_port}\"\n"
              "sys.exit(subprocess.call(sys.argv[1], shell=True))' '%s'",
              commands);
    script_run(text_string(&script), outcome);
    text_release(&script);
    if (strstr(outcome->err, "can't run curl or wget") != nullptr)
        cr_skip_test("neither curl nor wget is installed");
}
#define FETCH "\"$CHORALE\" data fetch fashion-mnist --url=$URL"

Test(data, fetch_keeps_nothing_of_a_missing_or_wrong_file)
{
    struct outcome outcome;
    with_server("mkdir served; " FETCH "; echo other | gzip >served/t10k-labels-idx1-ubyte.gz; " FETCH
                "; echo $?; ls -A cache/chorale/fashion-mnist",
                &outcome);
    cr_expect_not_null(strstr(outcome.err, "t10k-labels-idx1-ubyte.gz failed"), "%s", outcome.err);
    cr_expect_not_null(strstr(outcome.err, "has the wrong SHA-256 hash"), "%s", outcome.err);
    cr_expect_str_eq(outcome.out, "1\n");
    outcome_release(&outcome);
}

Test(data, fetch_tries_each_address_and_reports_each_answer)
{
    struct outcome outcome;
    if (!file_exists(DATA_FOLDER "/t10k-labels-idx1-ubyte.gz"))
        cr_skip_test("Debian's dataset-fashion-mnist is not installed");
    with_server("mkdir -p served/wrong served/right; echo page >served/wrong/t10k-labels-idx1-ubyte.gz; "
                "ln -s " DATA_FOLDER "/t10k-labels-idx1-ubyte.gz served/right; "
                "\"$CHORALE\" data fetch fashion-mnist --url=\"$URL/none $URL/wrong/ $URL/right\"",
                &outcome);
    cr_expect_not_null(strstr(outcome.out, "t10k-labels-idx1-ubyte.gz: downloaded"), "%s", outcome.err);
    const char *last = strstr(outcome.err, "/right/t10k-images-idx3-ubyte.gz failed");
    cr_assert(last != nullptr && strstr(outcome.err, "/none/t10k-images") != nullptr, "%s", outcome.err);
    cr_expect_not_null(strstr(last, " 404"), "%s", outcome.err);
    cr_expect_str_eq(strchr(outcome.err, '\n'), "\n");
    outcome_release(&outcome);
}

Test(data, fetch_fills_the_cache_in_which_training_looks)
{
    struct outcome outcome;
    struct text folder = {};
    char cache[4096];
    if (!file_exists(DATA_FOLDER "/train-images-idx3-ubyte.gz"))
        cr_skip_test("Debian's dataset-fashion-mnist is not installed");
    /* The second fetch must replace the damaged file, and must not need the others from the server. */
    with_server("mkdir served && ln -s " DATA_FOLDER "/*.gz served && " FETCH " >/dev/null && rm served/*images* && "
                "echo torn >cache/chorale/fashion-mnist/train-labels-idx1-ubyte.gz && " FETCH " && "
                "for f in cache/chorale/fashion-mnist/*; do cmp $f " DATA_FOLDER "/${f##*/} || exit 1; done",
                &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect_not_null(strstr(outcome.out, "train-labels-idx1-ubyte.gz: downloaded"), "%s", outcome.out);
    outcome_release(&outcome);
    cr_assert_not_null(getcwd(cache, sizeof cache - sizeof "/cache"));
    memcpy(cache + strlen(cache), "/cache", sizeof "/cache");
    cr_assert_eq(setenv("XDG_CACHE_HOME", cache, 1), 0);
    fetch_find("not-installed", &folder);
    cr_expect(strncmp(folder.data, cache, strlen(cache)) == 0 &&
              strstr(folder.data, "/chorale/fashion-mnist") != nullptr);
    text_release(&folder);
}

Test(data, refuses_wrong_arguments)
{
    make_set();
    REFUSED("data", 2, "inspect, pack, index or fetch");
    REFUSED("data inspec set", 2, "did you mean inspect");
    REFUSED("data inspect", 2, "a path is missing");
    REFUSED("data pack set --out=file", 2, "--out=FILE.pack");
    REFUSED("data index set", 2, "no tar files");
    REFUSED("data inspect folder:", 2, "folder:", "a path is missing");
    REFUSED("train -n 1 --data=folder: --out=c", 2, "a path is missing");
    REFUSED("data inspect nothing", 1, "data nothing: no such file or folder: check the path");
    REFUSED("data inspect synthetic:nothing", 2, "synthetic takes no path");
    cr_assert_eq(mkdir("empty", 0755), 0);
    REFUSED("data inspect empty", 1, "data empty: not a recognised data set", "WebDataset", "ImageFolder");
    REFUSED("data index set --decode", 2, "--decode: chorale data index does not use this option");
    REFUSED("data pack set --out=set.pack --json", 2, "--json: chorale data pack does not use this option");
    REFUSED("data inspect set --seed=3", 2, "--seed: chorale data inspect without --decode does not use this option");
    REFUSED("data inspect set --decode --out=set.pack", 2, "--out: chorale data inspect does not use this option");
    REFUSED("train -n 1 --data=set --shard=labels --out=a", 2, "--shard", "label");
    REFUSED("train -n 1 --data=set --augment=crop --out=b", 2, "--augment", "crop-flip");
}
