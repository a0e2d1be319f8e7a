/* fuzz_data.c - fuzzes every file that training reads: images, data sets, label files, tar indices, checkpoints and
 * recipes. Reading must succeed or fail with the file's name. Memory use must stay proportional to the file size. Two workers
 * must get the same images as one.
 *
 * Inputs are mutations of small valid files and depend only on seed, kind and number. Reproduce a crash with
 * --only=KIND --from=N --count=1. Every second input has its checksums repaired, to reach the code behind them. For a
 * long run use --seconds=N, which all kinds share; --only takes a comma-separated list. */
#include <fcntl.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>
#include <zlib.h>

#include "base/clock.h"
#include "base/file.h"
#include "base/hash.h"
#include "base/option.h"
#include "base/rng.h"
#include "cli/train/recipe.h"
#include "nn/data/data.h"
#include "nn/data/formats/pack.h"
#include "nn/data/formats/tar_index.h"
#include "nn/data/images/decoder.h"
#include "nn/data/images/jpeg.h"
#include "nn/data/images/view.h"
#include "nn/data/reader.h"
#include "nn/train/files/checkpoint.h"
#include "tests/nn/support_batch.h"
#include "tests/nn/support_tar.h"

#if defined(__SANITIZE_ADDRESS__)
constexpr int COUNT = 1000;
/* Files have at most 64 KiB, and JPEG expands at most 1024-fold. A larger allocation has trusted a forged header. */
const char *__asan_default_options(void);
const char *__asan_default_options(void)
{
    return "max_allocation_size_mb=100";
}
#else
constexpr int COUNT = 200;
#endif

enum { MOST = 1 << 16, SIZE = 20, MOST_STEPS = 40 };

static char folder[] = "/dev/shm/chorale-fuzz-XXXXXX"; /* avoids disk waits; falls back to /tmp */

static void broken(const char *what)
{
    fprintf(stderr, "fuzz_data: %s: %s\n", what, status_message());
    abort();
}

/* ---- good files ---- */

struct input {
    uint8_t bytes[MOST];
    size_t length;
};

/* JPEG files of tests/nn/golden/images.txt: "file NAME HEX". */
constexpr int JPEGS = 8;
static struct input jpegs[JPEGS];
static int jpeg_count;

static bool read_jpegs(void)
{
    char *text = nullptr;
    size_t length = 0;
    if (file_read(CHORALE_SOURCE_DIR "/tests/nn/golden/images.txt", (size_t)1 << 24, &text, &length) < 0)
        return false;
    for (char *line = text; line != nullptr && jpeg_count < JPEGS; line = strchr(line, '\n')) {
        line += line != text;
        if (strncmp(line, "file ", 5) != 0)
            continue;
        struct input *jpeg = &jpegs[jpeg_count++];
        unsigned value;
        const char *hex = strchr(line + 5, ' ') + 1;
        for (; hex[0] != '\n' && sscanf(hex, "%2x", &value) == 1; hex += 2)
            jpeg->bytes[jpeg->length++] = (uint8_t)value;
    }
    free(text);
    return jpeg_count == JPEGS;
}

static void append(struct input *input, const void *bytes, size_t length, size_t multiple)
{
    memcpy(input->bytes + input->length, bytes, length);
    input->length += (length + multiple - 1) / multiple * multiple;
}

static void append_entry(struct input *tar, const char *name, const void *bytes, size_t length)
{
    unsigned char header[TAR_BLOCK];
    tar_header(header, '0', name, length);
    append(tar, header, TAR_BLOCK, TAR_BLOCK);
    append(tar, bytes, length, TAR_BLOCK);
}

static void make_tar(struct input *tar)
{
    char name[32];
    *tar = (struct input){.length = 0};
    for (int i = 0; i < 4; i++) {
        (void)snprintf(name, sizeof name, "%d.jpg", i);
        append_entry(tar, name, jpegs[i].bytes, jpegs[i].length);
        (void)snprintf(name, sizeof name, "%d.cls", i);
        append_entry(tar, name, i % 2 == 0 ? "0" : "1", 1);
    }
    memset(tar->bytes + tar->length, 0, 1024);
    tar->length += 1024;
}

static void make_idx(struct input *idx, bool images)
{
    static const uint8_t head[16] = {0, 0, 8, 3, 0, 0, 0, 9, 0, 0, 0, 5, 0, 0, 0, 7};
    *idx = (struct input){.length = images ? 16 + 9 * 35 : 8 + 9};
    for (size_t i = 0; i < idx->length; i++)
        idx->bytes[i] = (uint8_t)(images ? i * 7 : i % 3);
    memcpy(idx->bytes, head, images ? 16 : 8);
    idx->bytes[3] = images ? 3 : 1;
}

static void make_cifar(struct input *cifar)
{
    *cifar = (struct input){.length = 3 * 3074};
    for (size_t i = 0; i < cifar->length; i++)
        cifar->bytes[i] = (uint8_t)(i % 3074 < 2 ? 7 : i);
}

/* The sizes of the test checkpoint's two sections. */
enum { FLOATS = 50, RANKS = 7 };

static void make_recipe(struct input *recipe)
{
    static const char text[] =
        "# a recipe\nepochs = 90\nbatch=32  # of one worker\nlr=0.1\nlr-schedule=step\nwarmup-epochs=5\n"
        "weight-decay=0.0001\nnesterov=1\n";
    *recipe = (struct input){.length = 0};
    append(recipe, text, sizeof text - 1, 1);
}

/* ---- files on disk ---- */

static const char *path_of(const char *name)
{
    static char path[4][96];
    static int turn;
    turn = (turn + 1) % 4;
    (void)snprintf(path[turn], sizeof path[turn], "%s/%s", folder, name);
    return path[turn];
}

/* A plain write, because thousands of atomic writes would be slow. */
static void write_file(const char *name, const struct input *input)
{
    (void)unlink(path_of(name)); /* some file systems flush a file that is truncated and rewritten */
    FILE *file = fopen(path_of(name), "wbe");
    if (file == nullptr || fwrite(input->bytes, 1, input->length, file) != input->length || fclose(file) != 0)
        broken("a file can't be written");
}

static bool get(const char *name, struct input *input)
{
    char *bytes = nullptr;
    size_t length = 0;
    *input = (struct input){.length = 0};
    if (file_read(path_of(name), MOST, &bytes, &length) < 0)
        return false;
    append(input, bytes, length, 1);
    free(bytes);
    return true;
}

static void compress_input(struct input *input)
{
    gzFile file = gzopen(path_of("packed.gz"), "wb1");
    if (file == nullptr || gzwrite(file, input->bytes, (unsigned)input->length) != (int)input->length ||
        gzclose(file) != Z_OK || !get("packed.gz", input))
        broken("a file can't be compressed");
}

/* ---- mutations ---- */

struct draw {
    uint64_t key, counter;
};

static size_t below(struct draw *draw, size_t bound)
{
    return (size_t)rng_below(draw->key, draw->counter++, bound);
}

static size_t least(size_t a, size_t b)
{
    return a < b ? a : b;
}

/* Shift the bytes from `at` on by `run`, dropping any that overflow the buffer. */
static void make_room(struct input *input, size_t at, size_t run)
{
    run = least(run, MOST - at);
    const size_t kept = least(input->length - at, MOST - at - run);
    memmove(input->bytes + at + run, input->bytes + at, kept);
    input->length = at + run + kept;
}

static void swap_blocks(struct input *input, size_t at, size_t from, size_t run)
{
    run = least(run, input->length - (at > from ? at : from));
    for (size_t i = 0; i < run; i++) {
        const uint8_t kept = input->bytes[at + i];
        input->bytes[at + i] = input->bytes[from + i];
        input->bytes[from + i] = kept;
    }
}

/* Write a boundary value, in either byte order or as text. */
static void write_extreme(struct draw *draw, struct input *input, size_t at)
{
    static const char *const digits[] = {"00000000000", "77777777777", "99999999999999999999", "18446744073709551615",
                                         "-1",          "1e400",       "4294967296",           "9223372036854775807"};
    static const uint64_t numbers[] = {0,          1,          0x7f,       0xff,      0x7fff,    0xffff,
                                       0x7fffffff, 0xffffffff, 0x80000000, INT64_MAX, UINT64_MAX};
    if (below(draw, 3) == 0) {
        const char *text = digits[below(draw, countof(digits))];
        memcpy(input->bytes + at, text, least(strlen(text), input->length - at));
        return;
    }
    const uint64_t number = numbers[below(draw, countof(numbers))];
    const size_t width = (size_t)1 << below(draw, 4);
    const bool little = below(draw, 2) == 0;
    for (size_t i = 0; i < width && at + i < input->length; i++)
        input->bytes[at + i] = (uint8_t)(number >> 8 * (little ? i : width - 1 - i));
}

static void mutate_once(struct draw *draw, struct input *input)
{
    static const uint8_t telling[] = {0,    1,    0x7f, 0x80, 0xff, 0xd8, 0xd9, 0xda,
                                      0xc0, 0xc2, '0',  '7',  '\n', ',',  '=',  '"'};
    /* Prefer the start of the file, where the headers are. */
    const size_t at = below(draw, 2) == 0 ? below(draw, least(input->length, 600)) : below(draw, input->length);
    const size_t from = below(draw, input->length), run = 1 + below(draw, 200);
    switch (below(draw, 8)) {
    case 0:
        input->bytes[at] ^= (uint8_t)(1U << below(draw, 8));
        break;
    case 1:
        input->bytes[at] = telling[below(draw, sizeof telling)];
        break;
    case 2:
        input->length = at;
        break;
    case 3:
        for (size_t i = at; i < input->length && i < at + run / 4; i++)
            input->bytes[i] = (uint8_t)rng_u64(draw->key, draw->counter++);
        break;
    case 4:
        memmove(input->bytes + at, input->bytes + from, least(run, input->length - (at > from ? at : from)));
        break;
    case 5:
        swap_blocks(input, at, from, run);
        break;
    case 6:
        make_room(input, at, run); /* duplicates a range */
        break;
    default:
        write_extreme(draw, input, at);
    }
}

static void mutate(struct draw *draw, struct input *input)
{
    for (size_t left = 1 + below(draw, 4); left > 0 && input->length > 0; left--)
        mutate_once(draw, input);
}

/* ---- repairing checksums ---- */

static void write_number(uint8_t *to, uint64_t value)
{
    for (int i = 0; i < 8; i++, value >>= 8)
        to[i] = (uint8_t)value;
}

static uint64_t get_number(const uint8_t *from)
{
    uint64_t value = 0;
    for (int i = 8; i-- > 0;)
        value = value << 8 | from[i];
    return value;
}

static void repair_tar(struct input *tar)
{
    for (size_t at = 0; at + 512 <= tar->length; at += 512) {
        uint8_t *header = tar->bytes + at;
        unsigned sum = 0;
        char digits[8] = "";
        if (memcmp(header + 257, "ustar", 5) != 0)
            continue;
        memset(header + 148, ' ', 8);
        for (int i = 0; i < 512; i++)
            sum += header[i];
        (void)snprintf(digits, sizeof digits, "%06o", sum);
        memcpy(header + 148, digits, sizeof digits);
    }
}

static void repair_index(struct input *index)
{
    char *text = (char *)index->bytes, digits[17];
    index->bytes[least(index->length, MOST - 1)] = '\0';
    char *first = strchr(text, '\n'), *head = first != nullptr ? strchr(first + 1, '\n') : nullptr;
    char *hash = strstr(text, "hash=");
    if (head == nullptr || hash == nullptr || hash + 5 + 16 > head)
        return;
    uint64_t right = hash_bytes(HASH_START, text, (size_t)(hash - text));
    right = hash_bytes(right, head + 1, index->length - (size_t)(head + 1 - text));
    (void)snprintf(digits, sizeof digits, "%016llx", (unsigned long long)right);
    memcpy(hash + 5, digits, 16);
}

static void repair_pack(struct input *pack)
{
    if (pack->length < 112)
        return;
    const uint64_t images_at = get_number(pack->bytes + 72);
    if (images_at > 112 && images_at <= pack->length)
        write_number(pack->bytes + 96, hash_bytes(HASH_START, pack->bytes + 112, images_at - 112));
    write_number(pack->bytes + 104, hash_bytes(HASH_START, pack->bytes, 104));
}

/* Uses the header length from the first line, even if it was mutated. */
static void repair_checkpoint(struct input *file)
{
    enum { LINE = 62, CRC = 53 };
    char digits[9];
    if (file->length < LINE)
        return;
    const size_t length = strtoul((const char *)file->bytes + 29, nullptr, 10);
    if (length > file->length - LINE)
        return;
    (void)snprintf(digits, sizeof digits, "%08x", (unsigned)crc32_z(0, file->bytes + LINE, length));
    memcpy(file->bytes + CRC, digits, 8);
}

/* ---- reading ---- */

/* Returns true on success. Aborts if an error message does not contain `where`. */
static bool succeeded(enum status status, const char *where)
{
    if (status >= 0)
        return true;
    if (strstr(status_message(), where) == nullptr || status_message()[0] == '\0')
        broken("the error message does not name the file");
    if (status == STATUS_NO_MEMORY || status == STATUS_INTERNAL)
        broken("a damaged file caused an internal or out-of-memory error");
    return false;
}

static bool try_jpeg(struct draw *draw, bool)
{
    static struct jpeg *jpeg;
    struct input input = jpegs[below(draw, JPEGS)];
    int width = 0, height = 0;
    if (jpeg == nullptr && jpeg_open(&jpeg) < 0)
        broken("no decoder");
    mutate(draw, &input);
    uint8_t *exact = malloc(input.length > 0 ? input.length : 1), *rgb = malloc((size_t)SIZE * SIZE * 3);
    if (exact == nullptr || rgb == nullptr)
        abort();
    memcpy(exact, input.bytes, input.length);
    bool good = succeeded(jpeg_begin(jpeg, exact, input.length, &width, &height), "JPEG");
    if (good) {
        struct view view = view_random(width, height, SIZE, draw->key, 0, draw->counter);
        good = succeeded(jpeg_view(jpeg, &view, below(draw, 2) == 0, rgb), "JPEG");
    }
    free(exact);
    free(rgb);
    return good;
}

struct pair {
    float images[2][3 * SIZE * SIZE];
    int32_t labels[2];
};

static bool same(const struct pair *one, const struct pair *two)
{
    bool equal = one->labels[0] == two->labels[0] && one->labels[1] == two->labels[1];
    for (int i = 0; i < 3 * SIZE * SIZE; i++)
        equal = equal && one->images[0][i] == two->images[0][i] && one->images[1][i] == two->images[1][i];
    return equal;
}

/* The global batch of two images, read by one worker and by two. */
static bool read_step(const struct data *data, uint64_t step)
{
    static struct pair one, two;
    struct data_order order = {.seed = 1, .samples = data_train_count(data), .workers = 1, .batch = 2};
    const bool good = succeeded(data_train_batch(data, &order, step, 0, one.images[0], one.labels), folder);
    order.workers = 2;
    order.batch = 1;
    for (int rank = 0; rank < 2; rank++) {
        bool read = succeeded(data_train_batch(data, &order, step, rank, two.images[rank], two.labels + rank), folder);
        if (good && !read)
            broken("two workers can't read what one can");
    }
    if (good && !same(&one, &two))
        broken("two workers get different images than one worker");
    return good;
}

/* Open a data set and read it until the end or the first error. */
static bool try_set(const char *words)
{
    const struct data_request request = {.path = words, .image_size = SIZE, .seed = 1};
    struct data *data = nullptr;
    static float image[3 * SIZE * SIZE];
    int32_t label;
    bool good = succeeded(data_open(&request, &data), folder);
    const size_t steps = good ? data_train_count(data) / 2 : 0, tests = good ? data_test_count(data) : 0;
    for (uint64_t step = 0; good && step < steps && step < MOST_STEPS; step++)
        good = read_step(data, step);
    for (size_t i = 0; good && i < tests && i < MOST_STEPS; i++) {
        int count = 1;
        good = succeeded(data_test_batch(data, i, 1, &count, image, &label), folder);
    }
    data_close(data);
    return good;
}

static bool try_format(const char *format)
{
    char words[96];
    (void)snprintf(words, sizeof words, "%s:%s", format, folder);
    return try_set(words);
}

/* ---- trials ---- */

static bool try_tar(struct draw *draw, bool repaired)
{
    struct input tar;
    make_tar(&tar);
    write_file("val.tar", &tar);
    mutate(draw, &tar);
    if (repaired)
        repair_tar(&tar);
    write_file("train.tar", &tar);
    (void)unlink(path_of("train.tar.index"));
    return try_format("tar");
}

/* Mutate only the sample lines, since almost any change to the header invalidates the index. */
static void mutate_samples(struct draw *draw, struct input *index)
{
    struct input samples = {.length = 0};
    const uint8_t *first = memchr(index->bytes, '\n', index->length);
    const uint8_t *second = memchr(first + 1, '\n', index->length - (size_t)(first + 1 - index->bytes));
    const size_t head = (size_t)(second + 1 - index->bytes);
    append(&samples, second + 1, index->length - head, 1);
    mutate(draw, &samples);
    index->length = head;
    append(index, samples.bytes, least(samples.length, MOST - head), 1);
}

/* A mutated index may be trusted only if its checksum was repaired. */
static bool try_index(struct draw *draw, bool repaired)
{
    struct input tar, index;
    struct tar_index made;
    bool scanned = false, stored = false;
    make_tar(&tar);
    write_file("train.tar", &tar);
    (void)unlink(path_of("train.tar.index"));
    if (tar_index_open(path_of("train.tar"), &made, &scanned, &stored) < 0 || !get("train.tar.index", &index))
        broken("a good tar file");
    tar_index_release(&made);
    if (repaired) {
        mutate_samples(draw, &index);
        repair_index(&index);
    } else {
        mutate(draw, &index);
    }
    write_file("train.tar.index", &index);
    if (repaired)
        return try_format("tar");
    const bool opened = succeeded(tar_index_open(path_of("train.tar"), &made, &scanned, &stored), folder);
    if (opened ? made.count != 4 : strstr(status_message(), "a newer chorale") == nullptr)
        broken("a good tar file with an altered index");
    tar_index_release(&made);
    return true;
}

static bool try_idx(struct draw *draw, bool compressed)
{
    static const char *const names[] = {"train-images-idx3-ubyte", "train-labels-idx1-ubyte", "t10k-images-idx3-ubyte",
                                        "t10k-labels-idx1-ubyte"};
    const size_t altered = below(draw, 4);
    char gzip[64];
    for (size_t i = 0; i < 4; i++) {
        struct input input;
        make_idx(&input, i % 2 == 0);
        (void)snprintf(gzip, sizeof gzip, "%s.gz", names[i]);
        (void)unlink(path_of(gzip));
        if (i == altered && compressed)
            compress_input(&input);
        if (i == altered)
            mutate(draw, &input);
        write_file(i == altered && compressed ? gzip : names[i], &input);
    }
    return try_format("idx");
}

static bool try_cifar(struct draw *draw, bool)
{
    struct input input;
    make_cifar(&input);
    write_file("test.bin", &input);
    mutate(draw, &input);
    write_file("train.bin", &input);
    return try_format("cifar");
}

static bool try_folder(struct draw *draw, bool all)
{
    static const char *const names[] = {"train/c0/0.jpg", "train/c0/1.jpg", "train/c1/0.jpg",
                                        "train/c1/1.jpg", "val/c0/0.jpg",   "val/c1/0.jpg"};
    static const char *const folders[] = {"train/c0", "train/c1", "val/c0", "val/c1"};
    for (size_t i = 0; i < 4; i++)
        if (folder_create(path_of(folders[i])) < 0)
            broken("a folder");
    for (size_t i = 0; i < 6; i++) {
        struct input input = jpegs[below(draw, JPEGS)];
        if (all || i == draw->key % 6)
            mutate(draw, &input);
        write_file(names[i], &input);
    }
    return try_format("folder");
}

/* A pack of the images of a good tar file. */
static void make_pack(struct input *pack)
{
    struct input tar;
    struct data *data = nullptr;
    struct pack_written written;
    char words[96];
    make_tar(&tar);
    write_file("train.tar", &tar);
    (void)snprintf(words, sizeof words, "tar:%s", folder);
    const struct data_request request = {.path = words, .image_size = SIZE, .seed = 1};
    if (data_open(&request, &data) < 0 || pack_write(data, path_of("a.pack"), &written) < 0 || written.left_out != 0 ||
        !get("a.pack", pack))
        broken("a good pack");
    data_close(data);
}

static bool try_pack(struct draw *draw, bool repaired)
{
    static struct input good;
    if (good.length == 0)
        make_pack(&good);
    struct input input = good;
    mutate(draw, &input);
    if (repaired)
        repair_pack(&input);
    write_file("b.pack", &input);
    (void)succeeded(pack_check(path_of("b.pack")), folder);
    return try_set(path_of("b.pack"));
}

/* ---- downloads ---- */

static void get_source(const char *name, struct input *input)
{
    char path[4096], *bytes = nullptr;
    size_t length = 0;
    (void)snprintf(path, sizeof path, CHORALE_SOURCE_DIR "/tests/%s", name);
    if (file_read(path, MOST, &bytes, &length) < 0)
        broken("a golden file");
    *input = (struct input){.length = 0};
    append(input, bytes, length, 1);
    free(bytes);
}

static void repair_png(struct input *png)
{
    for (size_t at = 8; at + 12 <= png->length;) {
        uint8_t *chunk = png->bytes + at;
        const size_t length = (size_t)chunk[0] << 24 | (size_t)chunk[1] << 16 | (size_t)chunk[2] << 8 | chunk[3];
        if (length > png->length - at - 12)
            return;
        const unsigned long crc = crc32_z(0, chunk + 4, length + 4);
        for (size_t i = 0; i < 4; i++)
            chunk[8 + length + i] = (uint8_t)(crc >> (24 - 8 * i));
        at += length + 12;
    }
}

static bool try_raster(struct draw *draw, bool repaired)
{
    static const char *const names[] = {"rgb.png",        "grey-alpha.png", "bits.png",      "palette.png",
                                        "interlaced.png", "lossy.webp",     "lossless.webp", "alpha.webp"};
    static struct decoder *decoder;
    struct input input;
    char name[64];
    uint8_t rgb[SIZE * SIZE * 3];
    int width = 0, height = 0;
    if (decoder == nullptr && decoder_open(false, &decoder) < 0)
        broken("no decoder");
    (void)snprintf(name, sizeof name, "nn/golden/downloads/%s", names[below(draw, countof(names))]);
    get_source(name, &input);
    mutate(draw, &input);
    if (repaired && ends_with(name, ".png"))
        repair_png(&input);
    uint8_t *exact = malloc(input.length > 0 ? input.length : 1);
    if (exact == nullptr)
        abort();
    memcpy(exact, input.bytes, input.length);
    bool good = succeeded(decoder_begin(decoder, exact, input.length, &width, &height), "");
    if (good && (int64_t)width * height <= 1 << 20) { /* a valid WebP file of 30 bytes can have 2^28 pixels */
        const struct view view = view_random(width, height, SIZE, draw->key, 0, draw->counter);
        good = succeeded(decoder_view(decoder, &view, true, rgb), "");
    }
    free(exact);
    return good || !decoder_has(IMAGE_PNG);
}

#define VAL "ILSVRC2012_val_0000000"

/* Write ImageNet's training and validation tar files, with two classes and two validation images. */
static void write_imagenet(struct input *train)
{
    static struct input inner;
    *train = (struct input){.length = 0};
    for (int c = 0; c < 2; c++) {
        inner = (struct input){.length = 0};
        append_entry(&inner, "1.JPEG", jpegs[6].bytes, jpegs[6].length);
        append_entry(train, c == 0 ? "n01440764.tar" : "n01443537.tar", inner.bytes, inner.length + 1024);
    }
    inner = (struct input){.length = 0};
    append_entry(&inner, VAL "1.JPEG", jpegs[6].bytes, jpegs[6].length);
    append_entry(&inner, VAL "2.JPEG", jpegs[6].bytes, jpegs[6].length);
    write_file("train.tar", train);
    write_file("val.tar", &inner);
    (void)unlink(path_of("train.tar.list"));
    (void)unlink(path_of("val.tar.list"));
}

static bool try_tars(struct draw *draw, bool repaired)
{
    struct input train;
    write_imagenet(&train);
    mutate(draw, &train);
    if (repaired)
        repair_tar(&train);
    write_file("train.tar", &train);
    return try_set(folder);
}

static bool try_list(struct draw *draw, bool repaired)
{
    struct input input;
    write_imagenet(&input);
    if (!try_set(folder) || !get("train.tar.list", &input))
        broken("a good tar of tars");
    if (repaired) {
        mutate_samples(draw, &input);
        repair_index(&input);
    } else {
        mutate(draw, &input);
    }
    write_file("train.tar.list", &input);
    return try_set(folder);
}

/* Indexes of version 1 and 2 with a repaired checksum. */
static bool try_old_index(struct draw *draw, bool second)
{
    static const struct timespec times[2] = {{.tv_sec = 1700000000}, {.tv_sec = 1700000000}};
    struct input input, index = {.length = 0};
    struct stat about;
    char head[256];
    get_source("stored/e98d41f/data/shards/train-0.tar", &input);
    write_file("train.tar", &input);
    if (utimensat(AT_FDCWD, path_of("train.tar"), times, 0) != 0 || stat(path_of("train.tar"), &about) != 0)
        broken("a tar file's times");
    get_source("stored/e98d41f/data/shards/train-0.tar.index", &input);
    mutate_samples(draw, &input);
    input.bytes[least(input.length, MOST - 1)] = '\0';
    const char *body = strstr((const char *)input.bytes, "hash=") + strlen("hash=0123456789abcdef\n");
    const uint64_t left_out = 1, hash = hash_bytes(hash_bytes(HASH_START, &left_out, 8), body, strlen(body));
    if (second)
        (void)snprintf(
            head, sizeof head,
            "chorale tar index 2\nsize=%lld mtime=1700000000.000000000 ctime=%lld.%09ld inode=%llu samples=2 "
            "odd=0,0,0,0,0,1,0,0,0 hash=0123456789abcdef\n",
            (long long)about.st_size, (long long)about.st_ctim.tv_sec, about.st_ctim.tv_nsec,
            (unsigned long long)about.st_ino);
    else
        (void)snprintf(head, sizeof head,
                       "chorale tar index 1\nsize=%lld mtime=1700000000.000000000 samples=2 left_out=1 hash=%016llx\n",
                       (long long)about.st_size, (unsigned long long)hash);
    append(&index, head, strlen(head), 1);
    append(&index, body, least(strlen(body), MOST - sizeof head), 1);
    if (second)
        repair_index(&index);
    write_file("train.tar.index", &index);
    return try_format("tar");
}

static void text_input(const char *text, struct input *input)
{
    *input = (struct input){.length = 0};
    append(input, text, strlen(text), 1);
}

/* Mutate one of the files that label the validation images. The set must still open. */
static bool try_labels(struct draw *draw, bool second)
{
    static const char truth[] = "ILSVRC2012_validation_ground_truth.txt", numbers[] = VAL "1.JPEG 1\n" VAL "2.JPEG 0\n";
    static const struct {
        const char *name, *text, *other, *other_text; /* `text` is NULL for a binary file */
    } cases[] = {
        {"LOC_val_solution.csv",
         "ImageId,PredictionString\n" VAL "1,n01443537 1 2 3 4\n\"" VAL "2\",n01440764 1 2 3 4\n", nullptr, nullptr},
        {"val_annotations.txt", VAL "1.JPEG\tn01443537\t1\t2\r\nval/" VAL "2.JPEG\tn01440764\t1\t2\r\n", nullptr,
         nullptr},
        {"synset_labels.txt", "n01443537\nn01440764\n", nullptr, nullptr},
        {"val.txt", numbers, nullptr, nullptr},
        {"train.txt", "n01440764/1.JPEG 0\ntrain/n01443537/1.JPEG 1\n", "val.txt", numbers},
        {"synsets.txt", "n01440764 tench, Tinca\nn01443537 goldfish\n", "val.txt", numbers},
        {"map_clsloc.txt", "n01443537 1 goldfish\nn01440764 2 tench\n", truth, "1\n2\n"},
        {truth, "1\n2\n", "map_clsloc.txt", "n01443537 1 goldfish\nn01440764 2 tench\n"},
        {"Annotations/val/" VAL "1.xml", "<annotation><size/><object><name>n01443537</name></object></annotation>",
         nullptr, nullptr},
        {"meta.mat", nullptr, truth, "3\n2\n"},
        {"ILSVRC2012_devkit_t12.tar.gz", nullptr, nullptr, nullptr},
    };
    static struct input input, other;
    const size_t k = below(draw, countof(cases));
    const bool archive = ends_with(cases[k].name, ".gz");
    struct data *data = nullptr;
    write_imagenet(&input);
    if (folder_create(path_of("Annotations/val")) < 0)
        broken("a folder");
    if (cases[k].text != nullptr)
        text_input(cases[k].text, &input);
    else
        get_source(second ? "nn/golden/downloads/meta-plain.mat" : "nn/golden/downloads/meta-narrow.mat", &input);
    if (archive) {
        other = input;
        input = (struct input){.length = 0};
        append_entry(&input, truth, "3\n2\n", 4);
        append_entry(&input, "meta.mat", other.bytes, other.length);
    }
    mutate(draw, &input);
    if (archive) {
        repair_tar(&input);
        compress_input(&input);
    }
    write_file(cases[k].name, &input);
    if (cases[k].other != nullptr) {
        text_input(cases[k].other_text, &other);
        write_file(cases[k].other, &other);
    }
    if (data_open(&(struct data_request){.path = folder, .image_size = SIZE}, &data) < 0)
        broken("a damaged label file stopped training");
    const bool used = data_test_count(data) > 0;
    data_close(data);
    (void)unlink(path_of(cases[k].name));
    if (cases[k].other != nullptr)
        (void)unlink(path_of(cases[k].other));
    return used;
}

/* ---- checkpoints and recipes ---- */

static void make_checkpoint(struct input *file)
{
    static const struct checkpoint_section sections[] = {{"parameters", FLOATS * sizeof(float)}, {"ranks", RANKS}};
    float floats[FLOATS];
    struct checkpoint_writer *writer = nullptr;
    for (int i = 0; i < FLOATS; i++)
        floats[i] = (float)i / 7;
    if (checkpoint_create(path_of("checkpoint-000000040"), json_pack("{si ss}", "step", 40, "model", "cnn"), sections,
                          2, &writer) < 0 ||
        checkpoint_put(writer, floats) < 0 || checkpoint_put(writer, "0123456") < 0 ||
        checkpoint_commit(writer, nullptr) < 0 || !get("checkpoint-000000040", file))
        broken("a good checkpoint");
}

static bool try_checkpoint(struct draw *draw, bool repaired)
{
    static struct input good;
    struct checkpoint *checkpoint = nullptr;
    float floats[FLOATS];
    size_t bytes = 0;
    if (good.length == 0)
        make_checkpoint(&good);
    struct input input = good;
    if (repaired && below(draw, 2) == 0) /* usually keeps the JSON valid */
        input.bytes[62 + below(draw, 300)] = (uint8_t)("0129aebZ-"[below(draw, 9)]);
    else
        mutate(draw, &input);
    if (repaired)
        repair_checkpoint(&input);
    write_file("checkpoint-000000041", &input);
    (void)checkpoint_is(path_of("checkpoint-000000041"));
    bool fine = succeeded(checkpoint_open(path_of("checkpoint-000000041"), &checkpoint), folder);
    if (fine) {
        fine = succeeded(checkpoint_verify(checkpoint), folder);
        if (checkpoint_has(checkpoint, "parameters", &bytes))
            fine = succeeded(checkpoint_read(checkpoint, "parameters", floats, sizeof floats), folder) && fine;
    }
    checkpoint_close(checkpoint);
    if (fine && !repaired && (input.length != good.length || memcmp(input.bytes, good.bytes, good.length) != 0))
        broken("a modified checkpoint was accepted");
    return fine;
}

static bool try_recipe(struct draw *draw, bool)
{
    static const struct option table[] = {
        {.key = "epochs", .type = OPTION_INT, .min = 1, .max = 1000000, .help = "x"},
        {.key = "batch", .type = OPTION_INT, .min = 1, .max = 1000000, .help = "x"},
        {.key = "lr", .type = OPTION_REAL, .min = 0, .max = 1e9, .help = "x"},
        {.key = "lr-schedule", .type = OPTION_CHOICE, .choices = "step|cosine", .help = "x"},
        {.key = "warmup-epochs", .type = OPTION_REAL, .min = 0, .max = 1e9, .help = "x"},
        {.key = "warmup-steps", .type = OPTION_INT, .min = 0, .max = 1e9, .help = "x"},
        {.key = "weight-decay", .type = OPTION_REAL, .min = 0, .max = 1e9, .help = "x"},
        {.key = "bucket", .type = OPTION_SIZE, .help = "x"},
        {.key = "nesterov", .type = OPTION_FLAG, .help = "x"},
        {.key = nullptr},
    };
    static const struct recipe_instead instead[] = {{"warmup-epochs", "warmup-steps"}};
    struct option_values values;
    struct input input;
    make_recipe(&input);
    mutate(draw, &input);
    write_file("recipe.txt", &input);
    if (option_values_init(&values, table) < 0)
        broken("options");
    bool good = succeeded(recipe_read(path_of("recipe.txt"), instead, 1, &values, nullptr), folder);
    option_values_release(&values);
    return good;
}

/* ---- driver ---- */

/* `second` is set for every second input. It repairs checksums or selects another variant. */
static const struct {
    const char *name;
    bool (*one)(struct draw *draw, bool second);
} kinds[] = {{"jpeg", try_jpeg},           {"tar", try_tar},       {"index", try_index}, {"idx", try_idx},
             {"cifar", try_cifar},         {"folder", try_folder}, {"pack", try_pack},   {"checkpoint", try_checkpoint},
             {"recipe", try_recipe},       {"raster", try_raster}, {"tars", try_tars},   {"list", try_list},
             {"old-index", try_old_index}, {"labels", try_labels}};
enum { KINDS = countof(kinds) };

static const char *word(int argc, char **argv, const char *key)
{
    for (int i = 1; i < argc; i++)
        if (strncmp(argv[i], key, strlen(key)) == 0 && argv[i][strlen(key)] == '=')
            return argv[i] + strlen(key) + 1;
    return nullptr;
}

static unsigned long long argument(int argc, char **argv, const char *key, unsigned long long standard)
{
    const char *text = word(argc, argv, key);
    return text != nullptr ? strtoull(text, nullptr, 10) : standard;
}

/* Remove leftover files, so that an input does not depend on earlier ones. */
static bool clean(const char *what)
{
    char command[96];
    (void)snprintf(command, sizeof command, "rm -rf %s%s", folder, what);
    return system(command) == 0;
}

static bool is_chosen(const char *only, const char *name)
{
    for (const char *at = only; at != nullptr; at = strchr(at, ',')) {
        at += *at == ',';
        if (strcspn(at, ",") == strlen(name) && strncmp(at, name, strlen(name)) == 0)
            return true;
    }
    return only == nullptr;
}

int main(int argc, char **argv)
{
    const unsigned long long seed = argument(argc, argv, "--seed", 1), from = argument(argc, argv, "--from", 0);
    const unsigned long long count = argument(argc, argv, "--count", COUNT);
    const char *only = word(argc, argv, "--only");
    const uint64_t begun = clock_ns();
    const unsigned long long seconds = argument(argc, argv, "--seconds", 0);
    unsigned chosen = 0;
    bool all = true;
    struct jpeg *decoder = nullptr;
    const enum status support = jpeg_open(&decoder);
    jpeg_close(decoder);
    if (support == STATUS_UNAVAILABLE) {
        printf("fuzz_data: skipped: built without libjpeg-turbo\n");
        return 77;
    }
    if (access("/dev/shm", W_OK) != 0)
        memcpy(folder, "/tmp/chorale-fuzz-XXXXXX", sizeof "/tmp/chorale-fuzz-XXXXXX");
    if (!read_jpegs() || mkdtemp(folder) == nullptr)
        broken("setting up");
    for (int k = 0; k < KINDS; k++)
        chosen += is_chosen(only, kinds[k].name);
    for (int k = 0; k < KINDS; k++) {
        unsigned long long good = 0, n = from;
        if (!is_chosen(only, kinds[k].name))
            continue;
        const uint64_t until = clock_ns() + seconds * 1000000000 / (chosen > 0 ? chosen : 1);
        for (; seconds > 0 ? clock_ns() < until : n < from + count; n++) {
            struct draw draw = {.key = rng_key(seed, kinds[k].name, n, 0)};
            good += kinds[k].one(&draw, n % 2 == 1);
        }
        printf("fuzz_data: %llu of %llu mutations of %s accepted\n", good, n - from, kinds[k].name);
        all = all && (good > 0 || n - from < 100) && clean("/*");
    }
    const bool cleaned = clean("");
    printf("fuzz_data: seed %llu from %llu in %.1f s\n", seed, from, (double)(clock_ns() - begun) * 1e-9);
    return cleaned && all ? 0 : 1;
}
