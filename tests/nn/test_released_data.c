/* test_released_data.c - packs, tar indexes and data sets as the releases wrote and read them (stored/DATA.md). */
#define _DEFAULT_SOURCE /* setreuid() */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "base/file.h"
#include "base/hash.h"
#include "nn/data/data.h"
#include "nn/data/formats/pack.h"
#include "nn/data/formats/tar_index.h"
#include "nn/data/formats/tar_list.h"
#include "tests/base/expect.h"
#include "tests/base/folder.h"
#include "tests/nn/support_set.h"

TestSuite(released_data, .init = enter_folder, .fini = leave_folder);

constexpr int RULES_OF_0_3_0 = 3;
static const char *const releases[] = {
    [DATA_RULES_FLAT] = "e98d41f", [DATA_RULES_JPEG] = "81d4c50", [RULES_OF_0_3_0] = "0.3.0"};

static void shell(const char *script)
{
    cr_assert_eq(system(script), 0, "%s", script);
}

static char *read_text(const char *path)
{
    char *text = nullptr;
    size_t length = 0;
    cr_assert_eq(file_read(path, 1 << 16, &text, &length), STATUS_OK, "%s", status_message());
    return text;
}

/* Since 81d4c50, a cache names the inode and ctime of its tar file, which a copy can't keep. */
static void restamp(const char *tar, const char *kind, const char *first_field)
{
    struct stat about;
    struct text path = {}, all = {};
    text_addf(&path, "%s.%s", tar, kind);
    char *old = read_text(path.data);
    const char *ctime = strstr(old, "ctime="), *samples = strstr(old, first_field), *hash = strstr(old, "hash=");
    cr_assert(stat(tar, &about) == 0 && ctime != nullptr && samples != nullptr && hash != nullptr);
    const char *body = hash + strlen("hash=0123456789abcdef\n");
    cr_assert_eq(strtoull(hash + 5, nullptr, 16),
                 hash_bytes(hash_bytes(HASH_START, old, (size_t)(hash - old)), body, strlen(body)));
    text_addf(&all, "%.*sctime=%lld.%09ld inode=%llu %.*s", (int)(ctime - old), old, (long long)about.st_ctim.tv_sec,
              about.st_ctim.tv_nsec, (unsigned long long)about.st_ino, (int)(hash - samples), samples);
    text_addf(&all, "hash=%016llx\n%s",
              (unsigned long long)hash_bytes(hash_bytes(HASH_START, all.data, all.length), body, strlen(body)), body);
    EXPECT_OK(file_write_atomic(path.data, all.data, all.length));
    text_release(&path);
    text_release(&all);
    free(old);
}

static const char *const shards[] = {"shards/train-0.tar", "shards/train-1.tar", "shards/train-2.tar",
                                     "shards/val-0.tar"};
enum { SHARDS = countof(shards) };

/* Copy a release's files, so that each index is newer than its tar file. 0.3.0 uses the images of 81d4c50. */
static void copy_release(int rules)
{
    struct text script = {};
    text_addf(&script,
              "R='" CHORALE_SOURCE_DIR "/tests/stored' && chmod -R u+w . && rm -rf ./* && "
              "for r in %s %s; do cp -r \"$R\"/$r/data/* . && chmod -R u+w,a+rX . || exit; done && "
              "touch -d @1700000000 */*.tar && cp \"$R\"/$r/data/shards/*.index shards/",
              rules == RULES_OF_0_3_0 ? "81d4c50" : "", releases[rules]);
    shell(text_string(&script));
    text_release(&script);
    for (int s = 0; rules >= DATA_RULES_JPEG && s < SHARDS; s++)
        restamp(shards[s], "index", "samples=");
    if (rules == RULES_OF_0_3_0)
        restamp("plain/train.tar", "list", "others=");
}

static void expect_hashes(int rules)
{
    struct text found = {};
    static const char *const sets[] = {"shards", "folder", "grey.pack", "colour.pack", "plain"};
    for (size_t k = 0; k < (rules == RULES_OF_0_3_0 ? 5 : 3); k++) {
        struct data *data = nullptr;
        struct data_facts facts;
        uint64_t contents = 0;
        const enum status status =
            data_open(&(struct data_request){.path = sets[k], .image_size = 8, .rules = rules}, &data);
        if (status == STATUS_UNAVAILABLE)
            cr_skip_test("built without libjpeg-turbo");
        cr_assert_eq(status, STATUS_OK, "%s", status_message());
        data_facts(data, &facts);
        EXPECT_OK(data_contents(data, &contents));
        text_addf(&found, "%s %016llx %016llx %s\n", sets[k], (unsigned long long)facts.hash,
                  (unsigned long long)contents, facts.augment);
        data_close(data);
    }
    char *stored = read_text("hashes.txt");
    cr_expect_str_eq(text_string(&found), stored, "rules %d:\n%s", rules, text_string(&found));
    free(stored);
    text_release(&found);
}

Test(released_data, old_rules_give_the_hashes_of_old_checkpoints_with_any_index)
{
    for (int rules = DATA_RULES_FLAT; rules <= RULES_OF_0_3_0; rules++) {
        copy_release(rules);
        expect_hashes(rules);
        shell("rm shards/*.index");
        expect_hashes(rules);
        expect_hashes(rules); /* from indexes of the newest version */
    }
}

Test(released_data, an_old_pack_is_still_cropped_and_so_is_its_copy)
{
    for (int rules = DATA_RULES_FLAT; rules <= DATA_RULES_JPEG; rules++) {
        copy_release(rules);
        EXPECT_OK(pack_check("grey.pack"));
        for (int copy = 0; copy < 2; copy++) {
            struct data *data = open_set(copy ? "copy.pack" : "grey.pack", 7);
            struct data_scratch *scratch = nullptr;
            struct image_box box;
            struct pack_written written;
            uint8_t bytes[256];
            int32_t label = -1;
            EXPECT_OK(data_scratch_open(data, &scratch));
            EXPECT_OK(
                data_test_image(data, scratch, 0, &(struct data_image){.bytes = bytes, .box = &box, .label = &label}));
            cr_expect(label == 0 && bytes[200] == 200);
            cr_expect_eq(box.width, 14.0F, "Resize(8) and CenterCrop(7) of 16 pixels");
            EXPECT_OK(pack_write(data, "copy.pack", &written));
            data_scratch_close(scratch);
            data_close(data);
        }
    }
}

/* Every index must give what a scan gives. It may be rebuilt only if it lacks samples or is stale. */
static void expect_indexes(int rules, bool are_stale)
{
    for (int s = 0; s < SHARDS; s++) {
        struct tar_index index, truth;
        bool scanned = false, stored = false;
        const bool lacks_samples = (s == 1 && rules <= DATA_RULES_JPEG) || /* PNG */
                                   (s == 2 && rules == DATA_RULES_FLAT);   /* a second archive */
        EXPECT_OK(tar_index_open(shards[s], &index, &scanned, &stored));
        EXPECT_OK(tar_index_scan(shards[s], &truth));
        cr_expect_eq(scanned, lacks_samples || are_stale, "rules %d, %s", rules, shards[s]);
        cr_assert_eq(index.count, truth.count);
        cr_expect_eq(tar_left_out(index.odd), tar_left_out(truth.odd));
        for (size_t i = 0; i < index.count; i++)
            cr_expect(index.sample[i].offset == truth.sample[i].offset &&
                      index.sample[i].length == truth.sample[i].length &&
                      index.sample[i].label == truth.sample[i].label && index.sample[i].kind == truth.sample[i].kind);
        tar_index_release(&index);
        tar_index_release(&truth);
    }
}

Test(released_data, old_indexes_are_used_and_left_alone)
{
    for (int rules = DATA_RULES_FLAT; rules <= RULES_OF_0_3_0; rules++) {
        copy_release(rules);
        shell("cp shards/train-0.tar.index before");
        expect_indexes(rules, false);
        shell("cmp shards/train-0.tar.index before");
    }
}

static enum status note_image(void *lines, const struct tar_image *image)
{
    text_addf(lines, "%llu+%llu %.*s\n", (unsigned long long)image->offset, (unsigned long long)image->length,
              (int)image->name_length, image->name);
    return STATUS_OK;
}

Test(released_data, a_list_of_0_3_0_is_used)
{
    struct tar_list list;
    struct text lines = {};
    copy_release(RULES_OF_0_3_0);
    EXPECT_OK(tar_list("plain/train.tar", note_image, &lines, &list));
    cr_expect(!list.scanned && list.images == 5 && list.others == 0);
    cr_expect_str_eq(
        text_string(&lines),
        "512+287 a/1.jpg\n1536+79 a/2.png\n2560+287 a/deep/3.jpg\n3584+287 b/4.JPEG\n4608+79 b/png.JPEG\n");
    text_release(&lines);
}

/* The first image of each part counts from 0 to 255, and the second counts down. */
Test(released_data, packs_of_0_3_0_keep_their_pixels_traits_and_names)
{
    struct data_facts facts;
    struct data_scratch *scratch = nullptr;
    copy_release(RULES_OF_0_3_0);
    EXPECT_OK(pack_check("grey.pack"));
    EXPECT_OK(pack_check("colour.pack"));
    struct data *grey = open_set("grey.pack", 16), *colour = open_set("colour.pack", 8);
    cr_assert(data_train_count(grey) == 2 && data_test_count(grey) == 2);
    EXPECT_OK(data_scratch_open(grey, &scratch));
    for (int k = 0; k < 4; k++) {
        uint8_t bytes[256];
        int32_t label = -1;
        EXPECT_OK(data_square(grey, scratch, k >= 2, (size_t)k % 2, bytes, &label));
        cr_expect_eq(label, k % 2);
        for (int p = 0; p < 256; p++)
            cr_assert_eq(bytes[p], k % 2 == 0 ? p : 255 - p, "image %d, pixel %d", k, p);
    }
    data_facts(grey, &facts);
    cr_expect_eq(facts.traits, 0);
    data_facts(colour, &facts);
    cr_expect(facts.traits & DATA_PHOTOGRAPHS);
    cr_assert(data_train_count(colour) == 5 && data_test_count(colour) == 2 && data_classes(colour) == 2);
    cr_expect(strcmp(facts.class_name[0], "a") == 0 && strcmp(facts.class_name[1], "b") == 0);
    data_scratch_close(scratch);
    data_close(grey);
    data_close(colour);
}

/* Change the tar files' ctime, as chmod -R does, until the clock has ticked. */
#define CHMOD                                                                                                          \
    "until chmod a-w shards/*.tar && [ -n \"$(find shards/train-0.tar -newercm shards/val-0.tar.index)\" ]; do :; "    \
    "done"

/* Root can write to any folder, so act as the user nobody for a while. The saved user ID stays 0. */
static void drop_root(bool drop)
{
    static bool dropped;
    if (drop && geteuid() == 0) {
        cr_assert(setreuid(65534, 0) == 0 && seteuid(65534) == 0);
        dropped = true;
    } else if (!drop && dropped) {
        cr_assert(seteuid(0) == 0 && setreuid(0, 0) == 0);
        dropped = false;
    }
}

Test(released_data, old_indexes_that_may_be_stale_are_not_trusted_in_a_read_only_folder)
{
    for (int rules = DATA_RULES_FLAT; rules <= DATA_RULES_JPEG; rules++) {
        copy_release(rules);
        shell(CHMOD " && chmod -R a-w shards");
        drop_root(true);
        expect_indexes(rules, true);
        drop_root(false);
        shell("chmod -R u+w shards");
    }
}

Test(released_data, an_old_index_does_not_hide_a_new_label)
{
    for (int k = 0; k < 4; k++) {
        struct tar_index index;
        bool scanned = false, stored = false;
        const bool read_only = k >= 2;
        copy_release(DATA_RULES_FLAT + k % 2);
        shell("printf 7 | dd of=shards/val-0.tar bs=1 seek=1536 conv=notrunc status=none && "
              "touch -d @1700000000 shards/val-0.tar && " CHMOD);
        shell(read_only ? "chmod -R a-w shards" : "true");
        drop_root(read_only);
        EXPECT_OK(tar_index_open("shards/val-0.tar", &index, &scanned, &stored));
        drop_root(false);
        cr_expect(scanned && index.count == 2 && index.sample[0].label == 7, "case %d", k);
        tar_index_release(&index);
        shell("chmod -R u+w shards");
    }
}

Test(released_data, caches_of_a_newer_version_are_refused_and_left_alone)
{
    struct tar_index index;
    struct tar_list list;
    bool scanned = false, stored = false;
    copy_release(DATA_RULES_JPEG);
    shell("echo chorale tar index 4 >shards/val-0.tar.index && echo chorale tar list 2 >shards/val-0.tar.list");
    EXPECT_FAIL(STATUS_FORMAT, "shards/val-0.tar.index: written by a newer chorale (version 4",
                tar_index_open("shards/val-0.tar", &index, &scanned, &stored));
    EXPECT_FAIL(STATUS_FORMAT, "shards/val-0.tar.list: written by a newer chorale (version 2",
                tar_list("shards/val-0.tar", nullptr, nullptr, &list));
    shell(
        "grep -qx 'chorale tar index 4' shards/val-0.tar.index && grep -qx 'chorale tar list 2' shards/val-0.tar.list");
}
