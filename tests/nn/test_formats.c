/* test_formats.c - valid and damaged data sets of every format: sample order, labels, and the handling of bad
 * images. */
#include <fcntl.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/file.h"
#include "nn/data/data.h"
#include "nn/data/formats/pack.h"
#include "nn/data/formats/tar_index.h"
#include "nn/data/loader.h"
#include "tests/base/expect.h"
#include "tests/base/folder.h"
#include "tests/nn/support_batch.h"
#include "tests/nn/support_images.h"
#include "tests/nn/support_set.h"
#include "tests/nn/support_tar.h"

/* Write a file, creating its parent folders. */
static void write_file(const char *name, const void *bytes, size_t length)
{
    char path[400];
    (void)snprintf(path, sizeof path, "./%s", name);
    *strrchr(path, '/') = '\0';
    EXPECT_OK(folder_create(path));
    EXPECT_OK(file_write_atomic(name, bytes, length));
}

static void expect_bad_set(const char *name, enum status wanted, const char *why)
{
    struct data *data = nullptr;
    const struct data_request request = {.path = name, .image_size = 8, .seed = 3};
    EXPECT_FAIL(wanted, why, data_open(&request, &data));
    cr_expect_null(data);
}

static const char *format_of(const struct data *data)
{
    struct data_facts facts;
    data_facts(data, &facts);
    return facts.format;
}

static const char *notes_of(const struct data *data)
{
    struct data_facts facts;
    data_facts(data, &facts);
    return facts.notes;
}

/* A grey JPEG image whose pattern depends on `value`. */
static uint8_t *flat(int value, size_t *length)
{
    const struct picture picture = {.width = 24, .height = 24, .grey = true, .quality = 95, .seed = (unsigned)value};
    uint8_t *jpeg = picture_jpeg(&picture, length);
    if (jpeg == nullptr)
        cr_skip_test("built without libjpeg-turbo");
    return jpeg;
}

/* ---- tar ---- */

/* A tar file being written, in memory. */
struct archive {
    unsigned char bytes[400000];
    size_t length;
};

static void add_block(struct archive *archive, const void *bytes, size_t length)
{
    cr_assert_lt(archive->length + length + 512, sizeof archive->bytes);
    memcpy(archive->bytes + archive->length, bytes, length);
    archive->length += (length + 511) / 512 * 512;
}

static void add_entry(struct archive *archive, char type, const char *name, const void *bytes, size_t length)
{
    unsigned char header[TAR_BLOCK];
    tar_header(header, type, name, length);
    add_block(archive, header, sizeof header);
    add_block(archive, bytes, length);
}

static void add_sample(struct archive *archive, const char *key, int value, int label)
{
    char name[300], text[16];
    size_t length = 0;
    uint8_t *jpeg = flat(value, &length);
    (void)snprintf(name, sizeof name, "%s.jpg", key);
    add_entry(archive, '0', name, jpeg, length);
    (void)snprintf(name, sizeof name, "%s.cls", key);
    (void)snprintf(text, sizeof text, "%d\n", label);
    add_entry(archive, '0', name, text, strlen(text));
    free(jpeg);
}

static void write_archive(const char *name, struct archive *archive)
{
    memset(archive->bytes + archive->length, 0, 1024);
    write_file(name, archive->bytes, archive->length + 1024);
    memset(archive, 0, sizeof *archive);
}

static struct archive archive;

static void write_shards(void)
{
    add_sample(&archive, "a/000", 1, 2);
    add_sample(&archive, "a/001", 2, 0);
    write_archive("set/train-1.tar", &archive);
    add_sample(&archive, "b/002", 3, 1);
    write_archive("set/train-0.tar", &archive);
    add_sample(&archive, "c/003", 4, 1);
    write_archive("set/val.tar", &archive);
}

TestSuite(tar, .init = enter_folder, .fini = leave_folder);

Test(tar, orders_samples_by_shard_name_and_position)
{
    write_shards();
    struct data *data = open_set("set", 16);
    cr_expect_str_eq(format_of(data), "tar");
    cr_expect_eq(data_train_count(data), 3);
    cr_expect_eq(data_test_count(data), 1);
    cr_expect_eq(data_classes(data), 3);
    static const int labels[] = {1, 2, 0};
    for (size_t i = 0; i < 3; i++)
        cr_expect_eq(data_label(data, false, i), labels[i]);
    cr_expect_eq(data_label(data, true, 0), 1);
    cr_expect(file_exists("set/train-0.tar.index"));
    data_close(data);
}

static uint64_t contents_of(const char *set)
{
    uint64_t hash = 0;
    struct data *data = open_set(set, 16);
    EXPECT_OK(data_contents(data, &hash));
    data_close(data);
    return hash;
}

Test(tar, content_hash_ignores_times_but_not_pixels)
{
    write_shards();
    const uint64_t hash = contents_of("set");
    write_shards();
    cr_expect_eq(contents_of("set"), hash);
    add_sample(&archive, "b/002", 9, 1); /* the same label */
    write_archive("set/train-0.tar", &archive);
    cr_expect_neq(contents_of("set"), hash);
}

/* One image of 100 grows by a byte. It need not be among the 64 whose bytes are hashed. */
Test(tar, content_hash_covers_every_image_size)
{
    constexpr int SAMPLES = 100;
    uint64_t hash = 0;
    for (int longer = -1; longer < 5; longer++) {
        for (int i = 0; i < SAMPLES; i++) {
            char name[32];
            uint8_t bytes[16] = {};
            (void)snprintf(name, sizeof name, "a/%03d.jpg", i);
            add_entry(&archive, '0', name, bytes, i == longer ? 9 : 8);
            (void)snprintf(name, sizeof name, "a/%03d.cls", i);
            add_entry(&archive, '0', name, "0", 1);
        }
        write_archive("set/train-0.tar", &archive);
        add_sample(&archive, "c/003", 4, 0);
        write_archive("set/val.tar", &archive);
        if (longer < 0)
            hash = contents_of("set");
        else
            cr_expect_neq(contents_of("set"), hash, "image %d", longer);
    }
}

Test(tar, an_index_is_used_until_the_file_changes)
{
    struct tar_index index;
    bool scanned = false, stored = false;
    write_shards();
    EXPECT_OK(tar_index_open("set/train-1.tar", &index, &scanned, &stored));
    cr_expect(scanned && stored && index.count == 2);
    tar_index_release(&index);
    EXPECT_OK(tar_index_open("set/train-1.tar", &index, &scanned, &stored));
    cr_expect(!scanned && index.count == 2);
    cr_expect_eq(index.sample[0].offset, 512);
    cr_expect_eq(index.sample[1].label, 0);
    tar_index_release(&index);
    add_sample(&archive, "d/1", 5, 0);
    write_archive("set/train-1.tar", &archive);
    EXPECT_OK(tar_index_open("set/train-1.tar", &index, &scanned, &stored));
    cr_expect(scanned && index.count == 1);
    tar_index_release(&index);
}

/* Reproducible packing tools set a fixed mtime. */
Test(tar, rereads_labels_when_size_and_mtime_are_unchanged)
{
    struct tar_index index;
    bool scanned = false, stored = false;
    static const struct timespec times[2] = {{.tv_sec = 1700000000}, {.tv_sec = 1700000000}};
    for (int label = 0; label < 5; label++) {
        add_sample(&archive, "a", 1, label);
        write_archive("new.tar", &archive);
        cr_assert_eq(utimensat(AT_FDCWD, "new.tar", times, 0), 0);
        cr_assert_eq(rename("new.tar", "train.tar"), 0);
        EXPECT_OK(tar_index_open("train.tar", &index, &scanned, &stored));
        cr_expect(scanned && stored && index.count == 1 && index.sample[0].label == label);
        tar_index_release(&index);
    }
}

Test(tar, rebuilds_a_corrupted_index)
{
    struct tar_index index;
    bool scanned = false, stored = false;
    char *text = nullptr;
    size_t length = 0;
    write_shards();
    EXPECT_OK(tar_index_open("set/val.tar", &index, &scanned, &stored));
    tar_index_release(&index);
    EXPECT_OK(file_read("set/val.tar.index", 10000, &text, &length));
    for (size_t i = 0; i < length; i++) {
        char kept = text[i];
        text[i] = (char)(kept == '1' ? '2' : '1');
        write_file("set/val.tar.index", text, length);
        EXPECT_OK(tar_index_open("set/val.tar", &index, &scanned, &stored));
        cr_expect(scanned, "byte %zu altered", i);
        cr_expect(index.count == 1 && index.sample[0].label == 1 && index.sample[0].offset == 512);
        tar_index_release(&index);
        text[i] = kept;
    }
    free(text);
}

Test(tar, long_names_of_gnu_and_pax_are_read)
{
    struct tar_index index;
    char name[200], key[160], pax[260];
    size_t length = 0;
    uint8_t *jpeg = flat(7, &length);
    memset(key, 'k', sizeof key - 1);
    key[sizeof key - 1] = '\0';
    (void)snprintf(name, sizeof name, "%s.jpg", key);
    add_entry(&archive, 'g', "pax_global_header", "19 comment=nothing\n", 19);
    add_entry(&archive, 'L', "././@LongLink", name, strlen(name) + 1);
    add_entry(&archive, 'K', "././@LongLink", "elsewhere", 10);
    add_entry(&archive, '0', "cut.jpg", jpeg, length);
    (void)snprintf(name, sizeof name, "%s.cls", key);
    (void)snprintf(pax, sizeof pax, "%zu path=%s\n", strlen(name) + 10, name);
    add_entry(&archive, 'x', "PaxHeaders/cut", pax, strlen(pax));
    add_entry(&archive, '0', "other.txt", "6", 1);
    write_archive("long.tar", &archive);
    EXPECT_OK(tar_index_scan("long.tar", &index));
    cr_expect_eq(index.count, 1, "one key, so one sample");
    cr_expect_eq(index.sample[0].label, 6);
    cr_expect_eq(index.sample[0].length, length);
    tar_index_release(&index);
    free(jpeg);
}

Test(tar, counts_samples_without_image_or_label)
{
    struct tar_index index;
    add_entry(&archive, '5', "folder/", "", 0);
    add_entry(&archive, '0', "folder/1.cls", "3", 1);
    add_entry(&archive, '0', "folder/2.txt", "words", 5);
    add_entry(&archive, '0', "folder/3.jpg", "x", 1);
    add_entry(&archive, '0', "folder/3.json", "{}", 2);
    add_entry(&archive, '0', "folder/4.cls", "2", 1);
    add_entry(&archive, '0', "folder/4.JPEG", "x", 1);
    write_archive("holes.tar", &archive);
    EXPECT_OK(tar_index_scan("holes.tar", &index));
    cr_expect_eq(index.count, 1);
    cr_expect_eq(index.sample[0].label, 2);
    cr_expect_eq(tar_left_out(index.odd), 2);
    cr_expect(index.odd[TAR_NO_IMAGE] == 1 && index.odd[TAR_NO_LABEL] == 1);
    tar_index_release(&index);
}

/* Each letter of `order` adds an entry: upper case a sample's image, lower case its label. */
static void write_in_order(const char *order)
{
    size_t length = 0;
    uint8_t *jpeg = flat(7, &length);
    for (const char *at = order; *at != '\0'; at++) {
        const bool image = *at < 'a';
        char name[16];
        (void)snprintf(name, sizeof name, "%c.%s", image ? *at + 'a' - 'A' : *at, image ? "jpg" : "cls");
        add_entry(&archive, '0', name, image ? jpeg : (const void *)"0", image ? length : 1);
    }
    write_archive("set/train.tar", &archive);
    free(jpeg);
}

Test(tar, suggests_sorting_when_image_and_label_are_not_adjacent)
{
    static const char apart[] = "with .jpg and .cls not adjacent (tar --sort=name packs them together)";
    char expected[200];
    write_in_order("AabBcC");
    struct data *data = open_set("set", 8);
    cr_expect_eq(data_train_count(data), 3);
    cr_expect_null(strstr(notes_of(data), "left out"), "%s", notes_of(data));
    data_close(data);
    write_in_order("AabcBC");
    data = open_set("set", 8);
    cr_expect_eq(data_train_count(data), 1);
    (void)snprintf(expected, sizeof expected, "left out of the training images: 4 %s", apart);
    cr_expect_not_null(strstr(notes_of(data), expected), "%s", notes_of(data));
    data_close(data);
    write_in_order("ABCabc");
    (void)snprintf(expected, sizeof expected, "no training images: left out of the training images: 6 %s", apart);
    expect_bad_set("set", STATUS_FORMAT, expected);
    write_in_order("AabBaA");
    data = open_set("set", 8);
    cr_expect_eq(data_train_count(data), 3);
    cr_expect_not_null(strstr(notes_of(data), "1 training sample with a duplicate key"), "%s", notes_of(data));
    data_close(data);
}

Test(tar, reports_the_reason_when_no_image_is_usable)
{
    static const struct {
        const char *image, *label, *why;
    } cases[] = {
        {"1.gif", "1.cls", "1 in other formats than JPEG"},
        {"1.BMP", "1.json", "1 in other formats than JPEG"},
        {"1.jpg", "1.json", "1 without .cls"},
        {"1.txt", "1.cls", "1 without .jpg"},
        {"1.5.jpg", "1.5.cls", "1 with a second dot"},
        {"v1.0_1.JPEG", "v1.0_1.cls", "1 with a second dot"},
        {".1.jpg", ".1.cls", "1 hidden"},
        {"LICENSE", "README", "KEY.jpg and KEY.cls"},
    };
    for (size_t k = 0; k < countof(cases); k++) {
        add_entry(&archive, '0', cases[k].image, "0", 1);
        add_entry(&archive, '0', cases[k].label, "0", 1);
        write_archive("set/train.tar", &archive);
        expect_bad_set("set", STATUS_FORMAT, cases[k].why);
        cr_expect_not_null(strstr(status_message(), "no training images: "), "%s", status_message());
    }
}

/* As after cat a.tar b.tar: each archive keeps its trailing zero blocks. */
Test(tar, archives_that_were_joined_are_read_to_the_end)
{
    struct tar_index index;
    add_sample(&archive, "a", 1, 0);
    for (int label = 1; label < 3; label++) {
        archive.length += (size_t)label * 1024;
        add_sample(&archive, "a", 1, label);
    }
    write_archive("joined.tar", &archive);
    EXPECT_OK(tar_index_scan("joined.tar", &index));
    cr_assert_eq(index.count, 3);
    for (int k = 0; k < 3; k++)
        cr_expect_eq(index.sample[k].label, k);
    tar_index_release(&index);
}

Test(tar, assigns_shards_to_parts_by_name)
{
    static const struct {
        const char *name;
        char part; /* r: training, e: test, 0: neither */
    } cases[] = {{"imagenet1k-train-0000.tar", 'r'},
                 {"imagenet1k-validation-00.tar", 'e'},
                 {"TRAIN_1.TAR", 'r'},
                 {"my-test-run-train-3.tar", 'r'},
                 {"train-test-split-test.tar", 'e'},
                 {"interval-0.tar", 0},
                 {"00000.tar", 0},
                 {"._train-0.tar", 0}};
    for (size_t k = 0; k < countof(cases); k++) {
        char name[64];
        add_sample(&archive, "a", 1, 0);
        write_archive("set/train.tar", &archive);
        add_sample(&archive, "b", 1, 0);
        (void)snprintf(name, sizeof name, "set/%s", cases[k].name);
        write_archive(name, &archive);
        struct data *data = open_set("set", 8);
        cr_expect_eq(data_train_count(data), cases[k].part == 'r' ? 2 : 1, "%s", name);
        cr_expect_eq(data_test_count(data), cases[k].part == 'e' ? 1 : 0, "%s", name);
        cr_expect_eq(strstr(notes_of(data), "1 tar file left out") != nullptr, cases[k].part == 0 && name[4] != '.',
                     "%s: %s", name, notes_of(data));
        data_close(data);
        cr_assert_eq(unlink(name), 0);
    }
}

Test(tar, explains_why_tar_files_are_not_shards)
{
    write_file("set/train-0.tar.gz", "x", 1);
    expect_bad_set("set", STATUS_IO, "1 tar file left out, compressed (unpack them to .tar): train-0.tar.gz");
    write_file("set/0.tar", "x", 1);
    expect_bad_set("set", STATUS_IO, "without train, val or test in their names: 0.tar");
}

/* For example, a subset with ten of ImageNet's thousand classes. */
Test(tar, labels_with_wide_gaps_need_names)
{
    char names[2 * 40 + 1] = "";
    add_sample(&archive, "a", 1, 0);
    add_sample(&archive, "b", 2, 39);
    write_archive("set/train.tar", &archive);
    expect_bad_set("set", STATUS_FORMAT, "label 39 of set/train.tar byte ");
    for (int c = 0; c < 40; c++)
        memcpy(names + 2 * c, "c\n", 3);
    write_file("set/classes.txt", names, strlen(names));
    struct data *data = open_set("set", 8);
    cr_expect_eq(data_classes(data), 40);
    cr_expect_not_null(strstr(notes_of(data), "38 of 40 classes without a training image"), "%s", notes_of(data));
    data_close(data);
}

/* Windows editors write both. */
Test(tar, ignores_byte_order_marks_and_carriage_returns)
{
    size_t length = 0;
    uint8_t *jpeg = flat(7, &length);
    struct data_facts facts;
    add_entry(&archive, '0', "a.jpg", jpeg, length);
    add_entry(&archive, '0', "a.cls",
              "\xef\xbb\xbf"
              "1\r\n",
              6);
    write_archive("set/train.tar", &archive);
    write_file("set/classes.txt",
               "\xef\xbb\xbf"
               "cat\r\ndog\r\n",
               13);
    struct data *data = open_set("set", 8);
    data_facts(data, &facts);
    cr_expect_eq(data_label(data, false, 0), 1);
    cr_expect_str_eq(facts.class_name[0], "cat");
    cr_expect_str_eq(facts.class_name[1], "dog");
    data_close(data);
    write_file("set/classes.txt",
               "\xff\xfe"
               "c\0\n\0d\0",
               8);
    data = open_set("set", 8);
    data_facts(data, &facts);
    cr_expect_str_eq(facts.class_name[1], "d");
    data_close(data);
    write_file("set/classes.txt", "c\0\n\0d\0", 6); /* without its mark */
    expect_bad_set("set", STATUS_FORMAT, "UTF-16");
    free(jpeg);
}

static void expect_bad_tar(const void *bytes, size_t length, const char *why)
{
    struct tar_index index;
    write_file("bad.tar", bytes, length);
    EXPECT_FAIL(STATUS_FORMAT, why, tar_index_scan("bad.tar", &index));
    cr_expect_not_null(strstr(status_message(), "bad.tar"));
}

Test(tar, reports_file_and_offset_of_damage)
{
    add_entry(&archive, '0', "1.cls", "3", 1);
    add_entry(&archive, '0', "1.jpg", "xyz", 3);
    expect_bad_tar("no tar at all", 13, "in the middle of a header");
    expect_bad_tar(archive.bytes, 512, "byte 0: an entry extends past the end of the file");
    expect_bad_tar(archive.bytes, 1300, "byte 1024: the file ends in the middle");
    archive.bytes[1024] ^= 1;
    expect_bad_tar(archive.bytes, archive.length, "byte 1024: invalid tar header");
    archive.length = 0;
    add_entry(&archive, '0', "1.cls", "dog", 3);
    expect_bad_tar(archive.bytes, archive.length, "byte 0: 1.cls: the label dog is not a number from 0");
}

/* Opening a named pipe would block. */
Test(tar, a_pipe_is_refused_at_once)
{
    struct tar_index index;
    bool scanned = false, stored = false;
    cr_assert_eq(mkfifo("pipe.tar", 0600), 0);
    cr_expect_eq(tar_index_open("pipe.tar", &index, &scanned, &stored), STATUS_FORMAT);
    cr_expect_not_null(strstr(status_message(), "not a regular file"), "%s", status_message());
}

Test(tar, a_pipe_instead_of_the_index_is_left_alone)
{
    struct tar_index index;
    bool scanned = false, stored = true;
    write_shards();
    cr_assert_eq(mkfifo("set/val.tar.index", 0600), 0);
    EXPECT_OK(tar_index_open("set/val.tar", &index, &scanned, &stored));
    cr_expect(scanned && !stored && index.count == 1);
    tar_index_release(&index);
    cr_assert_eq(mkfifo("set/classes.txt", 0600), 0);
    expect_bad_set("set", STATUS_FORMAT, "classes.txt: not a regular file");
}

Test(tar, labels_and_names_must_agree)
{
    write_shards();
    write_file("set/classes.txt", "cat\ndog\n", 8);
    expect_bad_set("set", STATUS_FORMAT, "labels must be 0 to 1");
    write_file("set/classes.txt", "cat\ndog\nhorse\nsheep\n\n", 21);
    struct data *data = open_set("set", 8);
    struct data_facts facts;
    data_facts(data, &facts);
    cr_expect_eq(data_classes(data), 4);
    cr_expect_str_eq(facts.class_name[3], "sheep");
    data_close(data);
    write_file("set/classes.txt", "cat\ndog\nhorse\n", 14);
    add_sample(&archive, "c/003", 4, 3);
    write_archive("set/val.tar", &archive);
    expect_bad_set("set", STATUS_FORMAT, "label 3");
}

/* ---- folders ---- */

static void write_picture(const char *name, int value)
{
    size_t length = 0;
    uint8_t *jpeg = flat(value, &length);
    write_file(name, jpeg, length);
    free(jpeg);
}

static void write_folders(void)
{
    write_picture("set/train/dog/2.jpg", 1);
    write_picture("set/train/cat/b.JPEG", 2);
    write_picture("set/train/dog/10.jpg", 3);
    write_picture("set/train/cat/a.jpeg", 4);
    write_picture("set/val/cat/z.jpg", 5);
    write_picture("set/val/dog/y.jpg", 6);
    write_file("set/train/.hidden/1.jpg", "x", 1);
    write_file("set/train/cat/.DS_Store", "x", 1);
    write_file("set/train/README", "x", 1);
}

TestSuite(imagefolder, .init = enter_folder, .fini = leave_folder);

static void expect_name(const struct data *data, bool test, size_t index, const char *end, int label)
{
    struct text name = {};
    data_name(data, test, index, &name);
    cr_expect_not_null(strstr(text_string(&name), end), "%s: not %s", text_string(&name), end);
    cr_expect_eq(data_label(data, test, index), label);
    text_release(&name);
}

Test(imagefolder, classes_and_files_are_sorted_by_name)
{
    write_folders();
    struct data *data = open_set("set", 8);
    cr_expect_str_eq(format_of(data), "folder");
    cr_expect_str_eq(notes_of(data), "");
    cr_expect_eq(data_classes(data), 2);
    cr_assert(data_train_count(data) == 4 && data_test_count(data) == 2);
    expect_name(data, false, 0, "train/cat/a.jpeg", 0);
    expect_name(data, false, 1, "train/cat/b.JPEG", 0);
    expect_name(data, false, 2, "train/dog/10.jpg", 1);
    expect_name(data, false, 3, "train/dog/2.jpg", 1);
    expect_name(data, true, 1, "val/dog/y.jpg", 1);
    data_close(data);
}

Test(imagefolder, notes_empty_classes_and_other_files)
{
    write_folders();
    write_file("set/train/dog/notes.txt", "x", 1);
    EXPECT_OK(folder_create("set/train/emu"));
    EXPECT_OK(folder_create("set/val/emu"));
    struct data *data = open_set("set", 8);
    cr_expect_not_null(strstr(notes_of(data), "1 of 3 classes without a training image: emu"), "%s", notes_of(data));
    cr_expect_not_null(strstr(notes_of(data), "1 file left out (not named .jpg, .jpeg, .png or .webp)"), "%s",
                       notes_of(data));
    data_close(data);
}

/* torchvision's ImageFolder finds them in the same order. */
Test(imagefolder, images_in_folders_within_a_class_belong_to_it)
{
    write_folders();
    write_picture("set/train/cat/0/z.jpg", 7);
    write_picture("set/train/cat/0/deep/y.jpg", 7);
    write_picture("set/train/cat/1/x.jpg", 7);
    cr_assert_eq(symlink("../../val/dog", "set/train/dog/more"), 0);
    struct data *data = open_set("set", 8);
    cr_assert_eq(data_train_count(data), 8);
    cr_expect_str_eq(notes_of(data), "4 images in subfolders of class folders");
    expect_name(data, false, 1, "train/cat/b.JPEG", 0);
    expect_name(data, false, 2, "train/cat/0/z.jpg", 0);
    expect_name(data, false, 3, "train/cat/0/deep/y.jpg", 0);
    expect_name(data, false, 4, "train/cat/1/x.jpg", 0);
    expect_name(data, false, 7, "train/dog/more/y.jpg", 1);
    data_close(data);
}

Test(imagefolder, skips_and_notes_link_cycles)
{
    static const char *const targets[] = {".", "..", "deep/..", "../..", "../../..", "/"};
    write_folders();
    EXPECT_OK(folder_create("set/train/cat/deep"));
    for (size_t k = 0; k < countof(targets); k++) {
        cr_assert_eq(symlink(targets[k], "set/train/cat/link"), 0);
        struct data *data = open_set("set", 8);
        cr_expect_eq(data_train_count(data), 4, "%s", targets[k]);
        cr_expect_str_eq(notes_of(data), "1 file left out (a link to a parent folder)", "%s", targets[k]);
        data_close(data);
        cr_assert_eq(unlink("set/train/cat/link"), 0);
    }
}

Test(imagefolder, images_outside_of_classes_are_counted)
{
    write_folders();
    write_picture("set/train/1.jpg", 7);
    write_picture("set/val/2.jpg", 7);
    write_picture("set/train/cat/.3.jpg", 7);
    write_file("set/train/cat/._a.jpeg", "x", 1);
    struct data *data = open_set("set", 8);
    cr_expect_str_eq(notes_of(data), "1 file left out (hidden: the name begins with a dot); "
                                     "2 files left out (outside of class folders)");
    data_close(data);
    write_picture("flat/train/1.jpg", 7);
    expect_bad_set("flat", STATUS_FORMAT, "flat/train: no class folders, only 1 image; sort");
    write_picture("flat/train/cat/1.jpg", 7);
    write_picture("flat/val/1.jpg", 7);
    write_picture("flat/val/2.jpg", 7);
    data = open_set("flat", 8);
    cr_expect_not_null(strstr(notes_of(data), "flat/val left out: 2 images without class folders"), "%s",
                       notes_of(data));
    data_close(data);
}

/* Skipping the class would shift the labels of later ones. */
Test(imagefolder, fails_when_a_class_is_a_dangling_link)
{
    write_folders();
    cr_assert_eq(symlink("/nowhere/cow", "set/train/cow"), 0);
    expect_bad_set("set", STATUS_FORMAT, "set/train/cow: a dangling link");
}

Test(imagefolder, reports_the_reason_when_no_image_is_usable)
{
    write_file("set/train/cat/1.gif", "x", 1);
    write_file("set/train/dog/2.BMP", "x", 1);
    expect_bad_set("set", STATUS_FORMAT, "no training images: 2 files left out (not named .jpg, .jpeg, .png or .webp)");
}

Test(imagefolder, reports_permission_denied)
{
    static const char *const closed[] = {"set", "set/train", "set/train/cat"};
    const bool root = geteuid() == 0;
    write_folders();
    cr_assert_eq(chmod(".", 0755), 0);
    for (size_t k = 0; k < countof(closed); k++) {
        cr_assert_eq(chmod(closed[k], 0), 0);
        cr_assert(!root || seteuid(65534) == 0);
        expect_bad_set("set", STATUS_IO, "Permission denied");
        cr_assert(!root || seteuid(0) == 0);
        cr_assert_eq(chmod(closed[k], 0755), 0);
    }
}

Test(imagefolder, training_and_validation_have_the_same_classes)
{
    write_folders();
    write_picture("set/val/emu/1.jpg", 1);
    expect_bad_set("set", STATUS_FORMAT, "class emu is missing in train/");
    write_picture("set/train/emu/1.jpg", 1);
    write_picture("set/train/cow/1.jpg", 1);
    expect_bad_set("set", STATUS_FORMAT, "class cow is missing here");
}

Test(imagefolder, without_validation_nothing_is_evaluated)
{
    write_picture("set/train/dog/1.jpg", 1);
    struct data *data = open_set("set", 8);
    cr_expect_eq(data_test_count(data), 0);
    cr_expect_not_null(strstr(notes_of(data), "nothing is evaluated"));
    data_close(data);
    EXPECT_OK(folder_create("none/train"));
    expect_bad_set("none", STATUS_FORMAT, "no class folders");
}

/* ---- bad images ---- */

enum { GOOD = 30, BAD = 6, SIZE = 12, BATCH = 4 };

/* Create 36 training images, of which every sixth is not a JPEG file. */
static void write_some_bad(void)
{
    char name[64];
    for (int i = 0; i < GOOD + BAD; i++) {
        (void)snprintf(name, sizeof name, "set/train/c%d/%02d.jpg", i % 3, i);
        if (i % 6 == 5)
            write_file(name, "\x89PNG\r\n\x1a\n........", 16);
        else
            write_picture(name, i);
    }
    write_picture("set/val/c0/1.jpg", 1);
    write_file("set/val/c0/2.jpg", "hello", 5);
    write_picture("set/val/c1/1.jpg", 2);
    write_picture("set/val/c2/1.jpg", 3);
}

static const struct batch *next(struct loader *loader)
{
    const struct batch *batch = nullptr;
    EXPECT_OK(loader_next(loader, &batch));
    cr_assert_not_null(batch);
    return batch;
}

TestSuite(bad_images, .init = enter_folder, .fini = leave_folder);

Test(bad_images, are_replaced_alike_by_any_number_of_threads_and_workers)
{
    enum { BATCHES = 9, BYTES = BATCHES * BATCH * SIZE * SIZE * 3 };
    static uint8_t once[BYTES], again[BYTES];
    write_some_bad();
    struct data *data = open_set("set", SIZE);
    for (int threads = 0; threads < 4; threads++) {
        for (int workers = 1; workers <= 2; workers++) {
            const struct data_order order = {
                .seed = 4, .samples = GOOD + BAD, .workers = workers, .batch = BATCH / workers};
            for (int rank = 0; rank < workers; rank++) {
                struct loader *loader = nullptr;
                const struct loader_request request = {.data = data,
                                                       .batch = BATCH / workers,
                                                       .batches = BATCHES,
                                                       .order = &order,
                                                       .rank = rank,
                                                       .stored = true,
                                                       .threads = threads,
                                                       .ahead = 1,
                                                       .held = 1};
                EXPECT_OK(loader_open(&request, &loader));
                for (int b = 0; b < BATCHES; b++) {
                    const struct batch *batch = next(loader);
                    cr_expect_eq(batch->count, BATCH / workers, "batches stay full");
                    memcpy(again + (b * BATCH + rank * batch->count) * SIZE * SIZE * 3, batch->stored->bytes,
                           (size_t)batch->count * SIZE * SIZE * 3);
                    loader_done(loader);
                }
                loader_close(loader);
            }
            if (threads == 0 && workers == 1)
                memcpy(once, again, sizeof once);
            cr_expect_arr_eq(once, again, sizeof once, "%d threads, %d workers", threads, workers);
        }
    }
    struct data_facts facts;
    data_facts(data, &facts);
    cr_expect_geq(facts.skipped, 8 * BAD, "every failed decode counts: %zu", facts.skipped);
    data_close(data);
}

Test(bad_images, are_left_out_of_evaluation)
{
    write_some_bad();
    struct data *data = open_set("set", SIZE);
    cr_expect_eq(data_test_count(data), 4);
    for (int threads = 0; threads < 3; threads++) {
        struct loader *loader = nullptr;
        const struct loader_request request = {
            .data = data, .batch = 3, .batches = 2, .stride = 1, .threads = threads, .ahead = 1, .held = 1};
        EXPECT_OK(loader_open(&request, &loader));
        const struct batch *batch = next(loader);
        cr_expect_eq(batch->count, 2);
        cr_expect(batch->labels[0] == 0 && batch->labels[1] == 1);
        loader_done(loader);
        cr_expect_eq(next(loader)->count, 1);
        loader_close(loader);
    }
    data_close(data);
}

Test(bad_images, training_fails_when_all_images_are_bad)
{
    write_file("set/train/c0/1.jpg", "hello", 5);
    struct data *data = open_set("set", SIZE);
    struct data_order order = {.seed = 1, .samples = 1, .workers = 1, .batch = 1};
    float image[3 * SIZE * SIZE];
    int32_t label = 0;
    EXPECT_FAIL(STATUS_FORMAT, "in a row can't be decoded", data_train_batch(data, &order, 0, 0, image, &label));
    data_close(data);
}

Test(bad_images, training_fails_when_a_file_disappears)
{
    write_folders();
    struct data *data = open_set("set", SIZE);
    cr_assert_eq(unlink("set/train/dog/2.jpg"), 0);
    struct data_order order = {.seed = 1, .samples = 4, .workers = 1, .batch = 4};
    for (int threads = 0; threads < 3; threads++) {
        struct loader *loader = nullptr;
        const struct batch *batch = nullptr;
        const struct loader_request request = {
            .data = data, .batch = 4, .batches = 3, .order = &order, .threads = threads, .ahead = 1, .held = 1};
        EXPECT_OK(loader_open(&request, &loader));
        EXPECT_FAIL(STATUS_IO, "dog/2.jpg: No such file", loader_next(loader, &batch));
        loader_close(loader);
    }
    data_close(data);
}

/* ---- epochs over a real format ---- */

TestSuite(epochs, .init = enter_folder, .fini = leave_folder);

/* readdir() order often follows creation order, so the two sets are created in opposite orders. */
Test(epochs, the_order_of_files_on_disk_does_not_matter)
{
    static float one[4 * 3 * SIZE * SIZE], two[4 * 3 * SIZE * SIZE];
    int32_t labels[2][4];
    struct data_order order = {.seed = 1, .samples = 12, .workers = 1, .batch = 4};
    char name[64];
    for (int i = 0; i < 12; i++) {
        (void)snprintf(name, sizeof name, "one/train/c%d/%02d.jpg", i % 2, i);
        write_picture(name, i);
        (void)snprintf(name, sizeof name, "two/train/c%d/%02d.jpg", (11 - i) % 2, 11 - i);
        write_picture(name, 11 - i);
    }
    struct data *first = open_set("one", SIZE), *second = open_set("two", SIZE);
    for (uint64_t step = 0; step < 6; step++) {
        EXPECT_OK(data_train_batch(first, &order, step, 0, one, labels[0]));
        EXPECT_OK(data_train_batch(second, &order, step, 0, two, labels[1]));
        cr_expect_arr_eq(one, two, sizeof one);
        cr_expect_arr_eq(labels[0], labels[1], sizeof labels[0]);
    }
    data_close(first);
    data_close(second);
}

/* ---- CIFAR ---- */

TestSuite(cifar, .init = enter_folder, .fini = leave_folder);

static void write_records(const char *name, int count, int label_bytes, int first)
{
    static uint8_t bytes[4 * 3074];
    uint8_t *at = bytes;
    for (int i = 0; i < count; i++) {
        for (int k = 0; k < label_bytes; k++)
            *at++ = (uint8_t)(k + 1 < label_bytes ? 19 : (first + i) % 10); /* the coarse label comes first */
        for (int p = 0; p < 3072; p++)
            *at++ = (uint8_t)(first + i + 3 * (p / 1024) + p % 1024);
    }
    write_file(name, bytes, (size_t)(at - bytes));
}

static void write_cifar10(void)
{
    for (int f = 1; f <= 5; f++) {
        char name[32];
        (void)snprintf(name, sizeof name, "set/data_batch_%d.bin", f);
        write_records(name, f % 3 + 1, 1, 10 * f);
    }
    write_records("set/test_batch.bin", 2, 1, 7);
    write_file("set/batches.meta.txt", "a\nb\nc\nd\ne\nf\ng\nh\ni\nj\n\n", 21);
}

Test(cifar, reads_cifar10_and_cifar100)
{
    write_cifar10();
    struct data *data = open_set("set", 32);
    struct data_facts facts;
    data_facts(data, &facts);
    cr_expect_str_eq(facts.format, "cifar");
    cr_expect_str_eq(facts.augment, "crop-flip");
    cr_expect_str_eq(facts.class_name[9], "j");
    cr_expect_eq(data_train_count(data), 2 + 3 + 1 + 2 + 3);
    cr_expect_eq(data_label(data, false, 2), 20 % 10);
    uint8_t pixels[3072];
    int32_t label = -1;
    struct data_scratch *scratch = nullptr;
    EXPECT_OK(data_scratch_open(data, &scratch));
    EXPECT_OK(data_square(data, scratch, true, 1, pixels, &label));
    cr_expect_eq(label, 8);
    for (int p = 0; p < 1024; p++)
        for (int c = 0; c < 3; c++)
            cr_assert_eq(pixels[p * 3 + c], (uint8_t)(8 + 3 * c + p));
    data_scratch_close(scratch);
    data_close(data);

    write_records("hundred/train.bin", 3, 2, 1);
    write_records("hundred/test.bin", 1, 2, 5);
    data = open_set("hundred", 32);
    cr_expect_eq(data_classes(data), 100);
    cr_expect_eq(data_label(data, false, 2), 3, "the fine label");
    data_close(data);
}

Test(cifar, reports_truncated_and_missing_files)
{
    write_cifar10();
    write_file("set/data_batch_3.bin", "12345", 5);
    expect_bad_set("set", STATUS_FORMAT, "not a multiple of the record size");
    cr_assert_eq(unlink("set/data_batch_3.bin"), 0);
    expect_bad_set("set", STATUS_IO, "data_batch_3.bin");
    write_records("set/data_batch_3.bin", 1, 1, 30);
    static uint8_t strange[3073] = {10};
    write_file("set/test_batch.bin", strange, sizeof strange);
    expect_bad_set("set", STATUS_FORMAT, "label 10, but there are only 10 classes");
}

/* ---- packs ---- */

TestSuite(pack, .init = enter_folder, .fini = leave_folder);

static void expect_equal_sets(const struct data *a, const struct data *b)
{
    struct stored_images form;
    struct data_scratch *scratch[2] = {nullptr, nullptr};
    data_form(a, &form);
    const size_t bytes = (size_t)form.height * (size_t)form.width * (size_t)form.channels;
    uint8_t *image[2] = {malloc(bytes), malloc(bytes)};
    cr_assert(image[0] != nullptr && image[1] != nullptr);
    EXPECT_OK(data_scratch_open(a, &scratch[0]));
    EXPECT_OK(data_scratch_open(b, &scratch[1]));
    for (int test = 0; test < 2; test++) {
        const size_t count = test ? data_test_count(a) : data_train_count(a);
        cr_expect_eq(count, test ? data_test_count(b) : data_train_count(b));
        for (size_t i = 0; i < count; i++) {
            int32_t label[2];
            EXPECT_OK(data_square(a, scratch[0], test, i, image[0], &label[0]));
            EXPECT_OK(data_square(b, scratch[1], test, i, image[1], &label[1]));
            cr_expect_arr_eq(image[0], image[1], bytes);
            cr_expect_eq(label[0], label[1]);
        }
    }
    for (int k = 0; k < 2; k++) {
        data_scratch_close(scratch[k]);
        free(image[k]);
    }
}

Test(pack, preserves_images_and_labels)
{
    struct pack_written written;
    write_folders();
    write_cifar10();
    struct data *data = open_set("set", 16), *packed = nullptr; /* both formats match; cifar is tried first */
    cr_expect_str_eq(format_of(data), "cifar");
    EXPECT_OK(pack_write(data, "cifar.pack", &written));
    cr_expect_eq(written.left_out, 0);
    cr_expect_eq(written.train, data_train_count(data));
    cr_expect_eq(written.test, data_test_count(data));
    packed = open_set("cifar.pack", 16);
    expect_equal_sets(data, packed);
    struct data_facts of, in;
    data_facts(data, &of);
    data_facts(packed, &in);
    cr_expect_eq(of.class_hash, in.class_hash);
    cr_expect_eq(of.hash, in.hash);
    cr_expect_str_eq(in.augment, "crop-flip");
    data_close(data);
    data_close(packed);
    EXPECT_OK(pack_check("cifar.pack"));
}

Test(pack, leaves_bad_images_out)
{
    struct pack_written written;
    struct data_facts facts;
    char note[100];
    write_some_bad();
    struct data *data = open_set("set", SIZE);
    EXPECT_OK(pack_write(data, "some.pack", &written));
    cr_expect_eq(written.left_out, BAD + 1);
    struct data *packed = open_set("some.pack", SIZE);
    cr_expect_eq(data_train_count(packed), GOOD);
    cr_expect_eq(data_test_count(packed), 3);
    cr_expect_eq(written.train, GOOD);
    cr_expect_eq(written.test, 3);
    data_facts(packed, &facts);
    (void)snprintf(note, sizeof note, "packing skipped %d images that could not be decoded", BAD + 1);
    cr_expect_not_null(strstr(facts.notes, note), "%s", facts.notes);
    EXPECT_OK(pack_check("some.pack"));
    data_close(data);
    data_close(packed);
}

Test(pack, every_altered_byte_is_noticed)
{
    struct pack_written written;
    size_t length = 0;
    char *bytes = nullptr;
    write_records("set/train.bin", 2, 2, 1);
    write_records("set/test.bin", 1, 2, 5);
    struct data *data = open_set("set", SIZE);
    EXPECT_OK(pack_write(data, "a.pack", &written));
    data_close(data);
    EXPECT_OK(file_read("a.pack", 100000, &bytes, &length));
    for (size_t i = 0; i < length; i += i < 200 ? 1 : 97) {
        bytes[i] = (char)(bytes[i] ^ 0x10);
        write_file("b.pack", bytes, length);
        bytes[i] = (char)(bytes[i] ^ 0x10);
        if (i < 4096)
            expect_bad_set("b.pack", STATUS_FORMAT, "b.pack");
        EXPECT_FAIL(STATUS_FORMAT, "b.pack", pack_check("b.pack"));
    }
    write_file("b.pack", bytes, length - 1);
    expect_bad_set("b.pack", STATUS_FORMAT, "truncated");
    write_file("b.pack", bytes, 50);
    expect_bad_set("b.pack", STATUS_FORMAT, "not a pack");
    bytes[8] = 1; /* the version is checked before the checksum */
    write_file("b.pack", bytes, length);
    expect_bad_set("b.pack", STATUS_FORMAT, "written by an older chorale (version 1); recreate it");
    bytes[8] = 4;
    write_file("b.pack", bytes, length);
    expect_bad_set("b.pack", STATUS_FORMAT, "written by a newer chorale (version 4, this one reads up to 3)");
    free(bytes);
}

/* Only the step that reads the damaged image fails. */
Test(pack, training_fails_at_a_corrupted_image)
{
    constexpr int IMAGES = 4;
    struct pack_written written;
    size_t length = 0;
    char *bytes = nullptr;
    float image[3 * 32 * 32];
    int32_t label;
    write_records("set/train.bin", IMAGES, 2, 1);
    write_records("set/test.bin", 1, 2, 5);
    struct data *data = open_set("set", 32);
    EXPECT_OK(pack_write(data, "a.pack", &written));
    data_close(data);
    EXPECT_OK(file_read("a.pack", 100000, &bytes, &length));
    bytes[length - (size_t)2 * 3072 + 1000] ^= 1; /* training image 3, before the test image */
    write_file("a.pack", bytes, length);
    free(bytes);
    data = open_set("a.pack", 32);
    const struct data_order order = {.seed = 1, .samples = IMAGES, .workers = 1, .batch = 1};
    for (uint64_t step = 0; step < IMAGES; step++) {
        enum status status = data_train_batch(data, &order, step, 0, image, &label);
        const bool damaged = data_order_sample(&order, 0, (size_t)step, 0, 0) == 3;
        cr_expect_eq(status, damaged ? STATUS_FORMAT : STATUS_OK);
        if (damaged)
            cr_expect_not_null(strstr(status_message(), "a.pack: training image 3 is damaged"), "%s", status_message());
    }
    data_close(data);
    EXPECT_FAIL(STATUS_FORMAT, "training image 3 is damaged", pack_check("a.pack"));
}

/* ---- files truncated or modified while in use ---- */

TestSuite(cut, .init = enter_folder, .fini = leave_folder);

/* Reads from `file` must fail with its name. They must not crash or return a substitute image. */
static void expect_error(const struct data *data, const char *file, const char *expected)
{
    static float image[3 * SIZE * SIZE];
    int32_t label;
    int failed = 0;
    const size_t count = data_train_count(data);
    const struct data_order order = {.seed = 1, .samples = count, .workers = 1, .batch = 1};
    for (uint64_t step = 0; step < count; step++) {
        const enum status status = data_train_batch(data, &order, step, 0, image, &label);
        cr_expect(status == STATUS_OK || status == STATUS_IO, "%s: %d", file, status);
        failed += status < 0;
        if (status < 0)
            cr_expect_not_null(strstr(status_message(), expected), "%s", status_message());
        if (status < 0)
            cr_expect_not_null(strstr(status_message(), file), "%s", status_message());
    }
    cr_expect_gt(failed, 0, "%s", file);
}

static void expect_cut(const char *set, const char *file, off_t length)
{
    struct data *data = open_set(set, SIZE);
    cr_assert_eq(truncate(file, length), 0);
    expect_error(data, file, "was truncated while in use");
    data_close(data);
}

/* Keep the size. Set mtime explicitly, since the write may fall into the same clock tick as the creation. */
static void expect_changed(const char *set, const char *file)
{
    struct timespec times[2] = {{.tv_nsec = UTIME_OMIT}, {.tv_sec = 2000000000}};
    struct data *data = open_set(set, SIZE);
    const int fd = open(file, O_WRONLY | O_CLOEXEC);
    cr_assert_geq(fd, 0);
    cr_assert_eq(pwrite(fd, "xyz", 3, 700), 3);
    cr_assert_eq(futimens(fd, times), 0);
    cr_assert_eq(close(fd), 0);
    expect_error(data, file, "was modified while in use");
    data_close(data);
}

Test(cut, fails_when_a_pack_or_cifar_file_is_truncated)
{
    constexpr int RECORD = 3074;
    struct pack_written written;
    for (int k = 0; k < 2; k++) {
        write_records("set/train.bin", 4, 2, 1);
        write_records("set/test.bin", 1, 2, 5);
        struct data *data = open_set("set", SIZE);
        EXPECT_OK(pack_write(data, "a.pack", &written));
        data_close(data);
        expect_cut("a.pack", "a.pack", k == 0 ? 4096 + 2 * 3072 + 7 : 0); /* within the third image */
        expect_cut("set", "set/train.bin", k == 0 ? 3 * RECORD + 5 : 0);
    }
}

Test(cut, fails_when_a_shard_is_truncated)
{
    write_shards();
    expect_cut("set", "set/train-1.tar", 700); /* within its first image */
}

Test(cut, fails_when_a_pack_or_cifar_file_is_modified)
{
    struct pack_written written;
    write_records("set/train.bin", 4, 2, 1);
    write_records("set/test.bin", 1, 2, 5);
    struct data *data = open_set("set", SIZE);
    EXPECT_OK(pack_write(data, "a.pack", &written));
    data_close(data);
    expect_changed("a.pack", "a.pack");
    expect_changed("set", "set/train.bin");
}

Test(cut, fails_when_a_shard_is_modified)
{
    write_shards();
    expect_changed("set", "set/train-1.tar");
}

/* ---- choosing ---- */

TestSuite(choosing, .init = enter_folder, .fini = leave_folder);

Test(choosing, a_format_may_be_named)
{
    struct data *data = nullptr;
    write_folders();
    write_cifar10();
    EXPECT_OK(data_open(&(struct data_request){.path = "folder:set", .image_size = 8}, &data));
    cr_assert_not_null(data);
    cr_expect_str_eq(format_of(data), "folder");
    data_close(data);
    EXPECT_FAIL(STATUS_IO, "train-images-idx3-ubyte",
                data_open(&(struct data_request){.path = "idx:set", .image_size = 8}, &data));
}

Test(choosing, refuses_an_empty_path)
{
    static const char *const words[] = {"", "folder:", "tar:", "idx:"};
    struct data *data = nullptr;
    for (size_t i = 0; i < countof(words); i++)
        EXPECT_FAIL(STATUS_USAGE, "a path is missing",
                    data_open(&(struct data_request){.path = words[i], .image_size = 8}, &data));
}

Test(choosing, synthetic_images_depend_on_the_seed)
{
    struct data *data[3];
    static float images[3][2 * 3 * 8 * 8];
    int32_t labels[3][2];
    struct data_order order = {.seed = 1, .samples = 1000, .workers = 1, .batch = 2};
    for (uint64_t k = 0; k < 3; k++) {
        EXPECT_OK(data_open(&(struct data_request){.path = "synthetic", .image_size = 8, .seed = k / 2}, &data[k]));
        cr_assert_not_null(data[k]);
        EXPECT_OK(data_train_batch(data[k], &order, 3, 0, images[k], labels[k]));
    }
    cr_expect_eq(data_train_count(data[0]), 1281167);
    cr_expect_eq(data_test_count(data[0]), 0);
    cr_expect_arr_eq(images[0], images[1], sizeof images[0]);
    int equal = 0;
    for (int i = 0; i < 2 * 3 * 8 * 8; i++)
        equal += images[0][i] == images[2][i];
    cr_expect_lt(equal, 40, "another seed, other images: %d values are equal", equal);
    for (int k = 0; k < 3; k++)
        data_close(data[k]);
}

/* ---- holdout ---- */

TestSuite(holdout, .init = enter_folder, .fini = leave_folder);

/* The view of `path` must have each training image of `whole` exactly once, with its label and its pixels. */
static void expect_split(const struct data *whole, const char *path)
{
    struct data *view = nullptr;
    struct data_scratch *scratch[2];
    EXPECT_OK(data_open(&(struct data_request){.path = path, .image_size = 16, .holdout = 2}, &view));
    cr_assert_not_null(view);
    cr_expect_str_eq(format_of(view), format_of(whole));
    cr_expect_null(strstr(notes_of(view), "evaluated"), "%s", notes_of(view));
    cr_assert_eq(data_test_count(view), 2);
    cr_assert_eq(data_train_count(view), data_train_count(whole) - 2);
    EXPECT_OK(data_scratch_open(whole, &scratch[0]));
    EXPECT_OK(data_scratch_open(view, &scratch[1]));
    for (size_t i = 0; i < data_train_count(whole); i++) {
        uint8_t image[2][32 * 32 * 3] = {{0}};
        int32_t label[2];
        int found = 0;
        EXPECT_OK(data_square(whole, scratch[0], false, i, image[0], &label[0]));
        for (size_t k = 0; k < data_train_count(whole); k++) {
            EXPECT_OK(data_square(view, scratch[1], k < 2, k < 2 ? k : k - 2, image[1], &label[1]));
            found += label[0] == label[1] && memcmp(image[0], image[1], sizeof image[0]) == 0;
        }
        cr_expect_eq(found, 1, "%s: image %zu", path, i);
    }
    data_scratch_close(scratch[0]);
    data_scratch_close(scratch[1]);
    data_close(view);
}

Test(holdout, splits_each_format_and_ignores_a_damaged_test_set)
{
    struct pack_written written;
    write_shards();
    write_folders();
    write_cifar10();
    struct data *tar = open_set("tar:set", 16), *folder = open_set("folder:set", 16),
                *cifar = open_set("cifar:set", 16);
    EXPECT_OK(pack_write(cifar, "cifar.pack", &written));
    struct data *pack = open_set("cifar.pack", 16);
    write_file("set/val.tar", "x", 1);
    write_picture("set/val/horse/1.jpg", 7);
    write_file("set/test_batch.bin", "x", 1);
    expect_split(tar, "tar:set");
    expect_split(folder, "folder:set");
    expect_split(cifar, "cifar:set");
    expect_split(pack, "cifar.pack");
    data_close(tar);
    data_close(folder);
    data_close(cifar);
    data_close(pack);
}
