/* test_checkpoint.c - checkpoint files: round trips, damage detection, names and pruning. */
#include "nn/train/files/checkpoint.h"

#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/file.h"
#include "base/rng.h"
#include "tests/base/expect.h"
#include "tests/base/folder.h"

enum { FLOATS = 300, BYTES = 77, MUTATIONS = 200 };

TestSuite(checkpoint, .init = enter_folder, .fini = leave_folder);

static void fill(float *floats, unsigned char *bytes)
{
    for (int i = 0; i < FLOATS; i++)
        floats[i] = (float)(i * i - 1000) / 7;
    for (int i = 0; i < BYTES; i++)
        bytes[i] = (unsigned char)(i * 13);
}

static struct checkpoint_identity write_one(const char *path, int step)
{
    static const struct checkpoint_section sections[] = {
        {"floats", FLOATS * sizeof(float)}, {"nothing", 0}, {"bytes", BYTES}};
    float floats[FLOATS];
    unsigned char bytes[BYTES];
    struct checkpoint_writer *writer = nullptr;
    struct checkpoint_identity identity = {};
    fill(floats, bytes);
    EXPECT_OK(checkpoint_create(path, json_pack("{si ss}", "step", step, "word", "w\303\266rt"), sections, 3, &writer));
    cr_assert_not_null(writer);
    EXPECT_OK(checkpoint_put(writer, floats));
    EXPECT_OK(checkpoint_put(writer, nullptr));
    EXPECT_OK(checkpoint_put(writer, bytes));
    cr_expect_not(file_exists(path), "before it is committed");
    EXPECT_OK(checkpoint_commit(writer, &identity));
    return identity;
}

Test(checkpoint, reads_back_the_written_sections)
{
    float floats[FLOATS], wanted[FLOATS];
    unsigned char bytes[BYTES], wanted_bytes[BYTES];
    struct checkpoint *checkpoint = nullptr;
    struct stat about;
    size_t length = 1;
    const struct checkpoint_identity identity = write_one("file", 40);
    fill(wanted, wanted_bytes);
    EXPECT_OK(checkpoint_open("file", &checkpoint));
    cr_assert_not_null(checkpoint);
    const struct checkpoint_identity again = checkpoint_identity(checkpoint);
    cr_expect_eq(again.crc32, identity.crc32);
    cr_expect_eq(again.bytes, identity.bytes);
    cr_assert_eq(stat("file", &about), 0);
    cr_expect_eq((uint64_t)about.st_size, identity.bytes);
    cr_expect_eq(json_integer_value(json_object_get(checkpoint_header(checkpoint), "step")), 40);
    EXPECT_OK(checkpoint_verify(checkpoint));
    EXPECT_OK(checkpoint_read(checkpoint, "bytes", bytes, BYTES));
    EXPECT_OK(checkpoint_read(checkpoint, "floats", floats, sizeof floats));
    EXPECT_OK(checkpoint_read(checkpoint, "nothing", nullptr, 0));
    cr_expect_arr_eq(floats, wanted, sizeof floats);
    cr_expect_arr_eq(bytes, wanted_bytes, sizeof bytes);
    cr_expect(checkpoint_has(checkpoint, "nothing", &length));
    cr_expect_eq(length, 0);
    cr_expect_not(checkpoint_has(checkpoint, "something", &length));
    EXPECT_FAIL(STATUS_FORMAT, "", checkpoint_read(checkpoint, "something", bytes, 1));
    EXPECT_FAIL(STATUS_FORMAT, "", checkpoint_read(checkpoint, "bytes", bytes, BYTES - 1));
    checkpoint_close(checkpoint);
    cr_expect(checkpoint_is("file"));
    cr_expect_not(checkpoint_is("absent"));
}

/* Avoids truncating to zero length, which makes some file systems wait for the disk. */
static void put(const char *path, const void *bytes, size_t length)
{
    (void)unlink(path);
    FILE *file = fopen(path, "w");
    cr_assert_not_null(file);
    cr_assert_eq(fwrite(bytes, 1, length, file), length);
    cr_assert_eq(fclose(file), 0);
}

/* Read the file the way --resume does. */
static enum status read_all(const char *path)
{
    struct checkpoint *checkpoint = nullptr;
    TRY(checkpoint_open(path, &checkpoint));
    const enum status status = checkpoint_verify(checkpoint);
    checkpoint_close(checkpoint);
    return status;
}

/* Apply one random change: replace a byte, flip a bit, truncate, extend, swap two ranges, or zero a range. */
static size_t mutate(uint64_t key, unsigned char *file, size_t length)
{
    const size_t at = (size_t)rng_below(key, 1, length), other = (size_t)rng_below(key, 2, length);
    const unsigned char value = (unsigned char)rng_below(key, 3, 255);
    switch (rng_below(key, 0, 6)) {
    case 0:
        file[at] = (unsigned char)(file[at] + 1 + value);
        return length;
    case 1:
        file[at] ^= (unsigned char)(1 << (value % 8));
        return length;
    case 2:
        return at;
    case 3:
        file[length] = value;
        return length + 1;
    case 4:
        file[at] ^= file[other] != 0 ? file[other] : 1;
        return length;
    default:
        for (size_t i = at; i < length && i < at + 40; i++)
            file[i] = (unsigned char)~file[i];
        return length;
    }
}

Test(checkpoint, rejects_every_modification)
{
    char *good = nullptr;
    size_t length = 0;
    (void)write_one("file", 40);
    EXPECT_OK(file_read("file", 1 << 20, &good, &length));
    EXPECT_OK(read_all("file"));
    for (uint64_t m = 0; m < MUTATIONS; m++) {
        unsigned char *bad = malloc(length + 1);
        cr_assert_not_null(bad);
        memcpy(bad, good, length);
        const size_t changed = mutate(rng_key(1, "mutation", m, 0), bad, length);
        put("bad", bad, changed);
        const enum status status = read_all("bad");
        cr_expect_eq(status, STATUS_FORMAT, "mutation %llu: %d %s", (unsigned long long)m, (int)status,
                     status < 0 ? status_message() : "");
        if (status < 0)
            cr_expect_not_null(strstr(status_message(), "bad"), "mutation %llu: %s", (unsigned long long)m,
                               status_message());
        free(bad);
    }
    free(good);
}

/* Flip every bit of the first line and the header, and truncate to every length. */
Test(checkpoint, no_bit_and_no_length_of_it_may_differ)
{
    char *good = nullptr;
    size_t length = 0;
    (void)write_one("file", 40);
    EXPECT_OK(file_read("file", 1 << 20, &good, &length));
    for (size_t bit = 0; bit < length * 8; bit += bit < (size_t)600 * 8 ? 1 : 97) {
        good[bit / 8] = (char)(good[bit / 8] ^ (1 << bit % 8));
        put("bad", good, length);
        cr_expect_eq(read_all("bad"), STATUS_FORMAT, "bit %zu", bit);
        good[bit / 8] = (char)(good[bit / 8] ^ (1 << bit % 8));
    }
    for (size_t cut = 0; cut < length; cut += 7) {
        put("bad", good, cut);
        cr_expect_eq(read_all("bad"), STATUS_FORMAT, "cut at %zu", cut);
    }
    put("bad", good, 70); /* truncated within the header */
    EXPECT_FAIL(STATUS_FORMAT, "it has 70 bytes instead of at least ", read_all("bad"));
    free(good);
}

/* Write a forged header with a valid checksum. */
static void write_header(const char *header, const char *first)
{
    FILE *stream = fopen("sum.py", "w");
    cr_assert_not_null(stream);
    (void)fprintf(stream,
                  "import zlib\nbody = b'''%s'''\nopen('made', 'wb').write(b'%s %%010d bytes, crc32 %%08x\\n' %% "
                  "(len(body), zlib.crc32(body)) + body)\n",
                  header, first);
    cr_assert_eq(fclose(stream), 0);
    cr_assert_eq(system("${PYTHON:-python3} sum.py"), 0);
}

static void expect_rejected(const char *fragment)
{
    EXPECT_FAIL(STATUS_FORMAT, "", read_all("made"));
    cr_expect_not_null(strstr(status_message(), fragment), "\"%s\" does not say \"%s\"", status_message(), fragment);
}

Test(checkpoint, explains_why_a_foreign_file_is_rejected)
{
    static const char good[] = "{\"byte_order\": \"little-endian\", \"sections\": []}";
    write_header(good, "chorale checkpoint 3, header");
    EXPECT_OK(read_all("made"));
    write_header(good, "chorale checkpoint 1, header");
    expect_rejected("written by an unreleased chorale (version 1, this one reads 2 to 8)");
    write_header(good, "chorale checkpoint 8, header");
    expect_rejected("have different versions");
    write_header(good, "chorale checkpoint 9, header");
    expect_rejected("written by a newer chorale (version 9, this one reads 2 to 8)");
    write_header("{\"byte_order\": \"big-endian\", \"sections\": []}", "chorale checkpoint 3, header");
    expect_rejected("big-endian");
    write_header("[1, 2]", "chorale checkpoint 3, header");
    expect_rejected("not a JSON object");
    write_header("{\"byte_order\": \"little-endian\"}", "chorale checkpoint 3, header");
    expect_rejected("no list of sections");
    write_header("{\"byte_order\": \"little-endian\", \"sections\": [{\"name\": \"a\", \"bytes\": -1, \"crc32\": "
                 "\"00000000\"}]}",
                 "chorale checkpoint 3, header");
    expect_rejected("without name, length or checksum");
    write_header("{\"byte_order\": \"little-endian\", \"sections\": [{\"name\": \"a\", \"bytes\": 2305843009213693951, "
                 "\"crc32\": \"00000000\"}, {\"name\": \"b\", \"bytes\": 2305843009213693951, \"crc32\": "
                 "\"00000000\"}, {\"name\": \"c\", \"bytes\": 2305843009213693951, \"crc32\": \"00000000\"}]}",
                 "chorale checkpoint 3, header");
    expect_rejected("impossibly long");
    write_header("{\"byte_order\": \"little-endian\", \"sections\": [{\"name\": \"a\", \"bytes\": 5, \"crc32\": "
                 "\"00000000\"}]}",
                 "chorale checkpoint 3, header");
    expect_rejected("truncated");
}

/* ---- names ---- */

Test(checkpoint, formats_and_parses_file_names)
{
    struct text path = {};
    uint64_t step = 0;
    checkpoint_path("run", 40, -1, &path);
    cr_expect_str_eq(text_string(&path), "run/checkpoint-000000040");
    cr_expect(checkpoint_parse(text_string(&path), &step));
    cr_expect_eq(step, 40);
    text_clear(&path);
    checkpoint_path("run", 1234567890123, 7, &path);
    cr_expect_str_eq(text_string(&path), "run/checkpoint-1234567890123.worker-7");
    cr_expect_not(checkpoint_parse(text_string(&path), &step));
    cr_expect_not(checkpoint_parse("run/checkpoint-000000040.tmp", &step));
    cr_expect_not(checkpoint_parse("run/checkpoint-40", &step));
    cr_expect_not(checkpoint_parse("run/metrics.jsonl", &step));
    text_release(&path);
}

static void touch(const char *name)
{
    put(name, "x", 1);
}

Test(checkpoint, pruning_keeps_two_and_removes_unfinished_files)
{
    uint64_t *steps = nullptr;
    size_t count = 0;
    static const char *const stay[] = {"checkpoint-000000030", "checkpoint-000000030.worker-0",
                                       "checkpoint-000000040", "checkpoint-000000040.worker-1",
                                       "metrics.jsonl",        "checkpoint-mine"};
    static const char *const go[] = {"checkpoint-000000010",
                                     "checkpoint-000000020",
                                     "checkpoint-000000020.worker-0",
                                     "checkpoint-000000050",
                                     "checkpoint-000000050.worker-1",
                                     "checkpoint-000000045.tmp",
                                     "checkpoint-000000040.worker-1.tmp"};
    for (size_t i = 0; i < countof(stay); i++)
        touch(stay[i]);
    for (size_t i = 0; i < countof(go); i++)
        touch(go[i]);
    EXPECT_OK(checkpoint_list(".", &steps, &count));
    cr_assert_eq(count, 5);
    for (size_t i = 0; i < count; i++)
        cr_expect_eq(steps[i], 50 - 10 * i);
    free(steps);
    EXPECT_OK(checkpoint_prune(".", 40, 2));
    for (size_t i = 0; i < countof(stay); i++)
        cr_expect(file_exists(stay[i]), "%s", stay[i]);
    for (size_t i = 0; i < countof(go); i++)
        cr_expect_not(file_exists(go[i]), "%s", go[i]);
    EXPECT_OK(checkpoint_list("absent", &steps, &count));
    cr_expect_eq(count, 0);
    free(steps);
}

/* Without this check the run would fail only at its first checkpoint, hours later. */
Test(checkpoint, a_folder_that_is_called_like_one_is_noticed)
{
    EXPECT_OK(checkpoint_check_folder("absent"));
    EXPECT_OK(folder_create("run/other"));
    touch("run/checkpoint-000000040");
    EXPECT_OK(checkpoint_check_folder("run"));
    EXPECT_OK(folder_create("run/checkpoint-000000041"));
    EXPECT_FAIL(STATUS_REFUSED, "run/checkpoint-000000041: a folder has a checkpoint's name",
                checkpoint_check_folder("run"));
}

Test(checkpoint, leaves_no_file_when_abandoned)
{
    static const struct checkpoint_section sections[] = {{"bytes", 3}, {"more", 1}};
    struct checkpoint_writer *writer = nullptr;
    EXPECT_OK(checkpoint_create("file", json_object(), sections, 2, &writer));
    EXPECT_OK(checkpoint_put(writer, "abc"));
    cr_expect_not(file_exists("file"));
    checkpoint_abandon(writer);
    cr_expect_not(file_exists("file.tmp"));
    EXPECT_OK(checkpoint_create("file", json_object(), sections, 2, &writer));
    EXPECT_OK(checkpoint_put(writer, "abc"));
    EXPECT_FAIL(STATUS_INTERNAL, "", checkpoint_commit(writer, nullptr));
    cr_expect_not(file_exists("file"));
    cr_expect_not(file_exists("file.tmp"));
    EXPECT_FAIL(STATUS_IO, "", checkpoint_create("absent/file", json_object(), sections, 2, &writer));
    cr_expect_null(writer);
}
