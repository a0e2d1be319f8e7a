/* jpeg.c - decodes a crop with libjpeg-turbo and passes its rows to the resampler.
 *
 * The library reports errors by longjmp(). State that must survive the jump is kept in struct jpeg. */
#include <stdcountof.h>

#include "nn/data/images/jpeg.h"

#if defined(CHORALE_JPEG)

#include <setjmp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <jpeglib.h>

#include <jerror.h> /* must come after jpeglib.h */

#include "base/memory.h"
#include "nn/data/images/resample.h"

enum {
    LANES = 4,
    MARGIN = 16,      /* extra pixels around the crop, needed for chroma upsampling */
    MOST_SCANS = 100, /* limits the decoding time; a normal progressive JPEG has about ten scans */
    EOI = 0xd9
};
constexpr uint64_t MOST_PIXELS = (uint64_t)1 << 28;
/* The maximum number of pixels per byte of a valid JPEG file. Huffman coding needs at least one bit per 8x8 block. */
constexpr int MOST_PIXELS_OF_BYTE = 512;
constexpr uint64_t MOST_COEFFICIENT_BYTES = (uint64_t)1 << 30;

struct jpeg {
    struct jpeg_decompress_struct library;
    struct jpeg_error_mgr errors;
    struct jpeg_progress_mgr progress;
    jmp_buf escape;
    enum status failure; /* the reason for the longjmp() */
    struct resample resample;
    uint8_t *row; /* 4 bytes per pixel */
    size_t row_capacity;
    const uint8_t *end; /* end of the file's bytes */
};

static void on_error(j_common_ptr library)
{
    struct jpeg *jpeg = library->client_data;
    const bool memory = jpeg->errors.msg_code == JERR_OUT_OF_MEMORY;
    char message[JMSG_LENGTH_MAX];
    jpeg->errors.format_message(library, message);
    jpeg->failure = fail(memory ? STATUS_NO_MEMORY : STATUS_FORMAT, "JPEG: %s", message);
    longjmp(jpeg->escape, 1);
}

/* Keep libjpeg from printing warnings. If a warning means that pixels were lost, treat it as an error. */
static void on_message(j_common_ptr library, int level)
{
    static const int losses[] = {
        JWRN_JPEG_EOF,
        JWRN_HIT_MARKER,
        JWRN_HUFF_BAD_CODE,
        JWRN_MUST_RESYNC,
        JWRN_BOGUS_PROGRESSION,
#if defined(D_ARITH_CODING_SUPPORTED)
        JWRN_ARITH_BAD_CODE,
#endif
    };
    if (level >= 0)
        return; /* debug messages */
    for (size_t i = 0; i < countof(losses); i++)
        if (library->err->msg_code == losses[i])
            on_error(library);
}

/* Reject progressive JPEGs with too many scans (passes over the image). Thousands of scans take minutes to decode. */
static void on_progress(j_common_ptr library)
{
    struct jpeg *jpeg = library->client_data;
    if (!library->is_decompressor || jpeg->library.input_scan_number <= MOST_SCANS)
        return;
    jpeg->failure = fail(STATUS_FORMAT, "JPEG: more than %d scans (progressive passes) are not supported", MOST_SCANS);
    longjmp(jpeg->escape, 1);
}

/* Create a new decompressor for each file. A reused decompressor keeps old coding tables, so a file without tables
 * could decode on some workers and fail on others. */
static enum status create(struct jpeg *jpeg)
{
    jpeg_destroy_decompress(&jpeg->library);
    jpeg->library.err = jpeg_std_error(&jpeg->errors);
    jpeg->errors.error_exit = on_error;
    jpeg->errors.emit_message = on_message;
    jpeg->library.client_data = jpeg;
    if (setjmp(jpeg->escape) != 0)
        return fail(STATUS_NO_MEMORY, "JPEG: %s", status_message());
    jpeg_create_decompress(&jpeg->library);
    jpeg->library.client_data = jpeg;
    jpeg->progress.progress_monitor = on_progress;
    jpeg->library.progress = &jpeg->progress;
    return STATUS_OK;
}

enum status jpeg_open(struct jpeg **jpeg)
{
    TRY(NEW(*jpeg, 1));
    const enum status status = create(*jpeg);
    if (status < 0) {
        jpeg_close(*jpeg);
        *jpeg = nullptr;
    }
    return status;
}

void jpeg_close(struct jpeg *jpeg)
{
    if (jpeg == nullptr)
        return;
    jpeg_destroy_decompress(&jpeg->library);
    region_release(&jpeg->resample.memory);
    free(jpeg->row);
    free(jpeg);
}

/* Search for the end-of-image marker; a file without it is truncated. Compressed pixels never contain this marker. */
static enum status check_end(const struct jpeg *jpeg)
{
    const uint8_t *from = jpeg->library.src->next_input_byte;
    for (const uint8_t *at = jpeg->end - 2; at >= from; at--)
        if (at[0] == 0xff && at[1] == EOI)
            return STATUS_OK;
    return fail(STATUS_FORMAT, "JPEG: the file is truncated");
}

static enum status check_size(const struct jpeg *jpeg, size_t length)
{
    const struct jpeg_decompress_struct *library = &jpeg->library;
    const uint64_t pixels = (uint64_t)library->image_width * library->image_height;
    if (pixels > MOST_PIXELS)
        return fail(STATUS_FORMAT, "JPEG: %u x %u pixels exceed the limit of 2^28", library->image_width,
                    library->image_height);
    if (!library->arith_code && pixels / MOST_PIXELS_OF_BYTE > length)
        return fail(STATUS_FORMAT, "JPEG: truncated, or its header is wrong: %u x %u pixels can't fit in %zu bytes",
                    library->image_width, library->image_height, length);
    if (jpeg_has_multiple_scans((j_decompress_ptr)(uintptr_t)library) &&
        pixels * (uint64_t)library->num_components * sizeof(JCOEF) > MOST_COEFFICIENT_BYTES)
        return fail(
            STATUS_FORMAT,
            "JPEG: decoding the coefficients of this progressive %u x %u image would exceed the memory limit of 1 GiB",
            library->image_width, library->image_height);
    return STATUS_OK;
}

static enum status check_colours(struct jpeg *jpeg)
{
    struct jpeg_decompress_struct *library = &jpeg->library;
    switch (library->jpeg_color_space) {
    case JCS_GRAYSCALE:
    case JCS_RGB:
    case JCS_YCbCr:
        library->out_color_space = JCS_EXT_RGBX;
        return STATUS_OK;
    case JCS_CMYK:
    case JCS_YCCK:
        library->out_color_space = JCS_CMYK;
        return STATUS_OK;
    default:
        return fail(STATUS_FORMAT, "JPEG: unknown colour space with %d components", library->num_components);
    }
}

static enum status read_header(struct jpeg *jpeg, const uint8_t *bytes, size_t length)
{
    TRY(create(jpeg));
    if (setjmp(jpeg->escape) != 0)
        return jpeg->failure;
    jpeg_mem_src(&jpeg->library, bytes, length);
    (void)jpeg_read_header(&jpeg->library, TRUE);
    TRY(check_end(jpeg));
    TRY(check_size(jpeg, length));
    return check_colours(jpeg);
}

/* Detect other image formats, which data sets sometimes store under a .jpg name. */
static const char *other_format(const uint8_t *bytes, size_t length)
{
    static const struct {
        const char *magic, *name;
    } formats[] = {{"\x89PNG", "PNG"}, {"GIF8", "GIF"}, {"RIFF", "WebP"}, {"BM", "BMP"}, {"II*", "TIFF"}};
    for (size_t i = 0; i < countof(formats); i++)
        if (length >= strlen(formats[i].magic) && memcmp(bytes, formats[i].magic, strlen(formats[i].magic)) == 0)
            return formats[i].name;
    return nullptr;
}

enum status jpeg_begin(struct jpeg *jpeg, const uint8_t *bytes, size_t length, int *width, int *height)
{
    const char *other = other_format(bytes, length);
    if (other != nullptr)
        return fail(STATUS_FORMAT, "not a JPEG file but %s", other);
    if (length < 4 || bytes[0] != 0xff || bytes[1] != 0xd8)
        return fail(STATUS_FORMAT, "not a JPEG file: %s", length == 0 ? "it is empty" : "wrong magic number");
    jpeg->end = bytes + length;
    TRY(read_header(jpeg, bytes, length));
    *width = (int)jpeg->library.image_width;
    *height = (int)jpeg->library.image_height;
    return STATUS_OK;
}

/* libjpeg can scale an image by n/8 while decoding. Return the smallest n (1, 2, 4 or 8) that keeps the crop at least
 * as large as the output. */
static int scale_of(const struct view *view)
{
    int eighths = 8;
    while (eighths > 1 && view->width * (int64_t)(eighths / 2) >= (int64_t)view->out_width * 8 &&
           view->height * (int64_t)(eighths / 2) >= (int64_t)view->out_height * 8)
        eighths /= 2;
    return eighths;
}

/* Compute the crop's range along one axis, after libjpeg has scaled the image by `eighths` / 8. `pixels` is the scaled
 * image's length along that axis. */
static struct resample_axis axis_of(int begin, int extent, int out, int from, int size, int eighths, int pixels)
{
    const int64_t end = (int64_t)begin + extent;
    struct resample_axis axis = {
        .begin = begin * (eighths / 8.0), .extent = extent * (eighths / 8.0), .out = out, .from = from, .size = size};
    axis.first = (int)((int64_t)begin * eighths / 8);
    axis.end = (int)((end * eighths + 7) / 8);
    if (axis.end > pixels)
        axis.end = pixels;
    return axis;
}

/* Convert Adobe's inverted CMYK to RGB, rounding as Pillow does. */
static void from_cmyk(uint8_t *row, size_t pixels)
{
    for (size_t i = 0; i < pixels; i++, row += LANES)
        for (int c = 0; c < 3; c++) {
            int product = (255 - row[c]) * row[3] + 128;
            int value = row[3] - ((product >> 8) + product) / 256;
            row[c] = (uint8_t)(value < 0 ? 0 : value);
        }
}

/* Decode only columns [first, end) and a margin. Returns the index of column `first` within a decoded row. */
static size_t crop_columns(struct jpeg_decompress_struct *library, int first, int end)
{
    JDIMENSION left = first > MARGIN ? (JDIMENSION)(first - MARGIN) : 0, right = (JDIMENSION)(end + MARGIN);
    if (right > library->output_width)
        right = library->output_width;
    JDIMENSION width = right - left;
    if (width < library->output_width)
        jpeg_crop_scanline(library, &left, &width);
    return (size_t)first - left;
}

static enum status begin_view(struct jpeg *jpeg, const struct view *view, bool reduced)
{
    struct jpeg_decompress_struct *library = &jpeg->library;
    const int eighths = reduced ? scale_of(view) : 8;
    library->scale_num = (unsigned)eighths;
    library->scale_denom = 8;
    (void)jpeg_start_decompress(library);
    struct resample_axis across =
        axis_of(view->left, view->width, view->out_width, view->x, view->size, eighths, (int)library->output_width);
    struct resample_axis down =
        axis_of(view->top, view->height, view->out_height, view->y, view->size, eighths, (int)library->output_height);
    return resample_begin(&jpeg->resample, &across, &down);
}

enum status jpeg_view(struct jpeg *jpeg, const struct view *view, bool reduced, uint8_t *rgb)
{
    struct jpeg_decompress_struct *library = &jpeg->library;
    if (setjmp(jpeg->escape) != 0)
        return jpeg->failure;
    TRY(begin_view(jpeg, view, reduced));
    const size_t skip = crop_columns(library, jpeg->resample.across.begin, jpeg->resample.across.end);
    TRY(GROW(jpeg->row, jpeg->row_capacity, (size_t)library->output_width * LANES));
    if (jpeg->resample.down.begin > 0)
        (void)jpeg_skip_scanlines(library, (JDIMENSION)jpeg->resample.down.begin);
    while (library->output_scanline < (JDIMENSION)jpeg->resample.down.end) {
        JSAMPROW row = jpeg->row;
        (void)jpeg_read_scanlines(library, &row, 1);
        if (library->out_color_space == JCS_CMYK)
            from_cmyk(jpeg->row, library->output_width);
        resample_row(&jpeg->resample, jpeg->row + skip * LANES, rgb);
    }
    return STATUS_OK;
}

#else

enum status jpeg_open(struct jpeg **jpeg)
{
    *jpeg = nullptr;
    return fail(STATUS_UNAVAILABLE,
                "JPEG files: built without libjpeg-turbo; install libjpeg-dev, rerun cmake, rebuild");
}

void jpeg_close(struct jpeg *)
{
}

enum status jpeg_begin(struct jpeg *jpeg, const uint8_t *, size_t, int *, int *)
{
    return jpeg_open(&jpeg);
}

enum status jpeg_view(struct jpeg *jpeg, const struct view *, bool, uint8_t *)
{
    return jpeg_open(&jpeg);
}

#endif
