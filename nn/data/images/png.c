/* png.c - decodes PNG files with libpng, which reports errors by longjmp(). */
#include "nn/data/images/raster.h"

#if defined(CHORALE_PNG)

#include <png.h>
#include <string.h>

constexpr uint64_t MOST_PIXELS = (uint64_t)1 << 28;
constexpr int LANES = 4;
constexpr int MOST_EXPANSION = 1032; /* of deflate */

struct input {
    const struct raster *raster;
    size_t at;
};

static void on_read(png_structp library, png_bytep to, size_t length)
{
    struct input *input = png_get_io_ptr(library);
    if (length > input->raster->length - input->at)
        png_error(library, "the file is truncated");
    memcpy(to, input->raster->bytes + input->at, length);
    input->at += length;
}

static void on_error(png_structp library, png_const_charp message)
{
    (void)fail(STATUS_FORMAT, "PNG: %s", message);
    png_longjmp(library, 1);
}

static void on_warning(png_structp, png_const_charp)
{
}

static int has_end(const struct raster *raster)
{
    static const char end[8] = {'I', 'E', 'N', 'D', '\xae', 'B', '`', '\x82'}; /* the last chunk's type and CRC */
    for (size_t at = raster->length; at >= sizeof end; at--)
        if (memcmp(raster->bytes + at - sizeof end, end, sizeof end) == 0)
            return 1;
    return 0;
}

/* libpng calls this last for each row, which then has four big-endian values per pixel. The fourth is never used. */
static void narrow_row(png_structp library, png_row_infop row, png_bytep values)
{
    const struct raster *raster = png_get_user_transform_ptr(library);
    for (size_t k = 0; k < (size_t)row->width * LANES; k++) {
        const int value = values[2 * k] << 8 | values[2 * k + 1];
        if (raster->occurs != nullptr && k % LANES != LANES - 1)
            raster->occurs[value] = true;
        values[k] = levels_apply(raster->levels, value);
    }
}

static void read_pixels(png_structp library, png_infop info, struct raster *raster, uint8_t *rgbx)
{
    const size_t row = (size_t)raster->width * LANES;
    png_set_expand(library);
    if (raster->is_deep) {
        png_set_read_user_transform_fn(library, narrow_row);
        png_set_user_transform_info(library, raster, 8, LANES);
    }
    png_set_gray_to_rgb(library);
    png_set_filler(library, 0xff, PNG_FILLER_AFTER);
    const int passes = png_set_interlace_handling(library);
    png_read_update_info(library, info);
    if (png_get_rowbytes(library, info) != row)
        png_error(library, "unsupported pixel format");
    for (int pass = 0; pass < passes; pass++)
        for (int y = 0; y < raster->height; y++)
            png_read_row(library, rgbx + (size_t)y * row, nullptr);
}

static enum status read_image(png_structp library, png_infop info, struct raster *raster, uint8_t *rgbx)
{
    if (setjmp(png_jmpbuf(library)) != 0)
        return STATUS_FORMAT;
    png_set_keep_unknown_chunks(library, PNG_HANDLE_CHUNK_NEVER, nullptr, -1); /* skips text and colour profiles */
    png_read_info(library, info);
    const uint64_t width = png_get_image_width(library, info), height = png_get_image_height(library, info);
    if (width * height > MOST_PIXELS)
        png_error(library, "the image exceeds the limit of 2^28 pixels");
    if (png_get_rowbytes(library, info) * height / MOST_EXPANSION > raster->length || !has_end(raster))
        png_error(library, "the file is truncated");
    raster->width = (int)width;
    raster->height = (int)height;
    raster->is_deep = png_get_bit_depth(library, info) == 16;
    if (rgbx != nullptr)
        read_pixels(library, info, raster, rgbx);
    return STATUS_OK;
}

enum status raster_png(struct raster *raster, uint8_t *rgbx)
{
    struct input input = {.raster = raster};
    png_structp library = png_create_read_struct(PNG_LIBPNG_VER_STRING, nullptr, on_error, on_warning);
    png_infop info = library != nullptr ? png_create_info_struct(library) : nullptr;
    if (info != nullptr)
        png_set_read_fn(library, &input, on_read);
    const enum status status =
        info != nullptr ? read_image(library, info, raster, rgbx) : fail(STATUS_NO_MEMORY, "PNG: out of memory");
    png_destroy_read_struct(&library, &info, nullptr);
    return status;
}

#else

enum status raster_png(struct raster *, uint8_t *)
{
    return fail(STATUS_FORMAT, "PNG: built without libpng; install libpng-dev, rerun cmake, rebuild");
}

#endif
