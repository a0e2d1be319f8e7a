/* test_resident.c - resident memory must not grow with the number of epochs, even with huge images. A loader holds only
 * its batches and, per thread, the rows of one image. */
#include <fcntl.h>
#include <malloc.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "base/file.h"
#include "nn/data/data.h"
#include "nn/data/loader.h"
#include "tests/base/expect.h"
#include "tests/nn/support_images.h"

enum { IMAGES = 60, SIZE = 32, BATCH = 10, FEW = 2, MANY = 8 };
#define MIB ((long)1 << 20)
#define GROWTH_MOST (4 * MIB) /* allowed growth from FEW to MANY epochs: less than one large image */
#define ALL_MOST (128 * MIB)  /* allows each thread the largest file, but not its decoded pixels */

static char folder[] = "/tmp/chorale-resident-XXXXXX";

static void write_file(int number, const struct picture *picture)
{
    char path[100];
    size_t length = 0;
    uint8_t *jpeg = picture_jpeg(picture, &length);
    if (jpeg == nullptr)
        cr_skip_test("built without libjpeg-turbo");
    (void)snprintf(path, sizeof path, "%s/train/c%d", folder, number % 2);
    EXPECT_OK(folder_create(path));
    (void)snprintf(path, sizeof path, "%s/train/c%d/%d.jpg", folder, number % 2, number);
    FILE *file = fopen(path, "wb");
    cr_assert_not_null(file);
    cr_assert_eq(fwrite(jpeg, 1, length, file), length);
    cr_assert_eq(fclose(file), 0);
    free(jpeg);
}

/* Create small images, the widest and tallest that JPEG allows, a progressive one, and one of 8000 x 8000. */
static void write_images(void)
{
    static const struct picture large[] = {{.width = 65500, .height = 1},
                                           {.width = 1, .height = 65500},
                                           {.width = 1500, .height = 1000, .progressive = true},
                                           {.width = 8000, .height = 8000, .grey = true},
                                           {.width = 8000, .height = 700, .quality = 100}};
    const int larges = countof(large);
    for (int i = 0; i < larges; i++)
        write_file(i, &large[i]);
    for (int i = larges; i < IMAGES; i++)
        write_file(i, &(struct picture){.width = 1 + i * 37 % 400,
                                        .height = 1 + i * 91 % 300,
                                        .grey = i % 7 == 0,
                                        .progressive = i % 5 == 0});
}

/* Parse "NAME:  N kB" from /proc/self/FILE. Returns -1 if it is missing. */
static long memory_of(const char *name, const char *where)
{
    char line[200], path[100];
    long value = -1;
    (void)snprintf(path, sizeof path, "/proc/self/%s", where);
    FILE *file = fopen(path, "r");
    while (file != nullptr && fgets(line, sizeof line, file) != nullptr)
        if (strncmp(line, name, strlen(name)) == 0)
            value = strtol(line + strlen(name) + 1, nullptr, 10) * 1024;
    if (file != nullptr)
        (void)fclose(file);
    return value;
}

/* /proc/self/status lags by per-CPU counters, megabytes on a large machine, so use the exact page count. */
static long resident(void)
{
    const long counted = memory_of("Rss", "smaps_rollup");
    if (counted < 0)
        cr_skip_test("this kernel has no /proc/self/smaps_rollup");
    return counted;
}

/* Reset the peak resident size. Returns false if the kernel does not support that. */
static bool peak_restart(void)
{
    const int fd = open("/proc/self/clear_refs", O_WRONLY | O_CLOEXEC);
    const bool done = fd >= 0 && write(fd, "5", 1) == 1;
    if (fd >= 0)
        (void)close(fd);
    return done && memory_of("VmHWM", "status") >= 0;
}

/* Load some epochs and return the resident size while the loader is still open but idle. */
static long resident_after(struct data *data, int threads, int epochs)
{
    const struct data_order order = {.seed = 1, .samples = IMAGES, .workers = 1, .batch = BATCH};
    const struct loader_request request = {.data = data,
                                           .batch = BATCH,
                                           .batches = (size_t)epochs * IMAGES / BATCH,
                                           .order = &order,
                                           .stored = true,
                                           .threads = threads,
                                           .ahead = 2,
                                           .held = 1};
    struct loader *loader = nullptr;
    EXPECT_OK(loader_open(&request, &loader));
    for (size_t b = 0; b < request.batches; b++) {
        const struct batch *batch = nullptr;
        EXPECT_OK(loader_next(loader, &batch));
        cr_assert_not_null(batch);
        cr_assert_eq(batch->count, BATCH);
        loader_done(loader);
    }
    const long bytes = resident();
    loader_close(loader);
    return bytes;
}

Test(resident, memory_does_not_grow_with_images_and_epochs)
{
    struct data *data = nullptr;
    char command[100];
    cr_assert_not_null(mkdtemp(folder));
    write_images();
    EXPECT_OK(data_open(&(struct data_request){.path = folder, .image_size = SIZE, .seed = 2}, &data));
    cr_assert_not_null(data);
    cr_assert_eq(data_train_count(data), IMAGES);
    /* Return large blocks to the kernel at once; glibc would cache up to 64 MiB. */
    (void)mallopt(M_MMAP_THRESHOLD, 128 * 1024);
    /* Transparent huge pages would round touched pages up to 2 MiB. */
    (void)prctl(PR_SET_THP_DISABLE, 1, 0, 0, 0);
    const bool peaks = peak_restart(); /* exclude the peak from creating the images */
    const long before = resident();
    /* Each thread's buffer eventually grows to the largest file, at a time that depends on scheduling. */
    const long few = resident_after(data, 1, FEW), many = resident_after(data, 1, MANY);
    cr_expect_leq(many - few, GROWTH_MOST, "%ld KiB after %d epochs, %ld KiB after %d", few / 1024, FEW, many / 1024,
                  MANY);
    (void)resident_after(data, 2, MANY);
    const long peak = memory_of("VmHWM", "status");
    if (peaks)
        cr_expect_leq(peak - before, ALL_MOST, "%ld KiB above %ld KiB", (peak - before) / 1024, before / 1024);
    struct data_facts facts;
    data_facts(data, &facts);
    cr_expect_eq(facts.skipped, 0);
    data_close(data);
    (void)snprintf(command, sizeof command, "rm -r '%s'", folder);
    cr_expect_eq(system(command), 0);
}
