/* devkit.c - the class numbers of ImageNet's development kit.
 *
 * meta.mat is a little-endian MATLAB 5 file with the struct array `synsets`. Only its fields ILSVRC20NN_ID and WNID are
 * read. A file is a header of 128 bytes and a series of elements. An element has a type, a length and data, and a
 * matrix is an element whose data are elements: flags, dimensions, name, contents. */
#include <stdlib.h>
#include <string.h>
#include <zlib.h>

#include "base/file.h"
#include "nn/data/formats/label_table.h"
#include "nn/data/formats/tar_walk.h"
#include "nn/data/reader.h"

constexpr size_t LARGEST_MAT = (size_t)32 << 20; /* bytes, also after decompression */
constexpr size_t LARGEST_ARCHIVE = (size_t)64 << 20;

enum { MAT_HEADER = 128, LONGEST_WNID = 31 };
enum type {
    TYPE_INT8 = 1,
    TYPE_UINT8 = 2,
    TYPE_INT16 = 3,
    TYPE_UINT16 = 4,
    TYPE_INT32 = 5,
    TYPE_UINT32 = 6,
    TYPE_DOUBLE = 9,
    TYPE_INT64 = 12,
    TYPE_MATRIX = 14,
    TYPE_COMPRESSED = 15,
    TYPE_UTF16 = 17
};

struct element {
    uint32_t type;
    const uint8_t *data;
    size_t length;
};

/* Remove the first element from the data of `within`. Returns false at the end, or if the element is truncated. */
static bool next_element(struct element *within, struct element *element)
{
    if (within->length < 8)
        return false;
    const size_t small = (size_t)load_le(within->data + 2, 2); /* up to 4 bytes of data can share the tag's 8 bytes */
    const size_t tag = small > 0 ? 4 : 8;
    *element = (struct element){.type = (uint32_t)load_le(within->data, 2),
                                .data = within->data + tag,
                                .length = small > 0 ? small : (size_t)load_le(within->data + 4, 4)};
    if (small > 4 || element->length > within->length - tag)
        return false;
    size_t bytes = tag + element->length;
    if (element->type != TYPE_COMPRESSED)
        bytes = (bytes + 7) / 8 * 8;
    bytes = bytes < within->length ? bytes : within->length;
    within->data += bytes;
    within->length -= bytes;
    return true;
}

/* Skip a matrix's flags and dimensions, and read its name. The contents remain in `matrix`. */
static bool open_matrix(struct element *matrix, struct element *name)
{
    bool whole = matrix->type == TYPE_MATRIX;
    for (int k = 0; k < 3; k++)
        whole = whole && next_element(matrix, name);
    return whole;
}

static bool contents_of(struct element matrix, struct element *contents)
{
    return open_matrix(&matrix, contents) && next_element(&matrix, contents);
}

/* Return a positive scalar, or 0. MATLAB stores a whole double in the narrowest integer type that holds it. */
static uint64_t number_of(struct element matrix)
{
    struct element value;
    double real;
    if (!contents_of(matrix, &value) || value.length > 8)
        return 0;
    const uint64_t bits = load_le(value.data, value.length);
    if (value.type != TYPE_DOUBLE)
        return (value.type >= TYPE_INT8 && value.type <= TYPE_UINT32) || value.type == TYPE_INT64 ? bits : 0;
    memcpy(&real, &bits, sizeof real);
    return real >= 1 && real <= 1e9 ? (uint64_t)real : 0;
}

static bool wnid_of(struct element matrix, char wnid[LONGEST_WNID + 1])
{
    struct element value;
    if (!contents_of(matrix, &value))
        return false;
    const size_t width = value.type == TYPE_UINT16 || value.type == TYPE_UTF16 ? 2 : 1, length = value.length / width;
    if (length > LONGEST_WNID)
        return false;
    for (size_t i = 0; i < length; i++)
        wnid[i] = (char)value.data[i * width];
    wnid[length] = '\0';
    return wnid[0] != '\0';
}

static enum status add_class(struct region *region, const char *path, uint64_t number, const char *wnid,
                             struct devkit *devkit)
{
    char *copy = nullptr;
    if (number > DEVKIT_CLASSES) /* inner nodes of WordNet */
        return STATUS_OK;
    if (number == 0 || devkit->wnid[number] != nullptr)
        return fail(STATUS_FORMAT, "%s: the number of class %s is missing, 0 or repeated", path, wnid);
    TRY(format_in(region, &copy, "%s", wnid));
    devkit->wnid[number] = copy;
    return STATUS_OK;
}

static enum status not_meta(const char *path)
{
    return fail(STATUS_FORMAT, "%s is damaged, or is not the meta.mat of ILSVRC2012 or later", path);
}

static bool is_number_field(const char *name, size_t width)
{
    return width > 13 && strncmp(name, "ILSVRC201", 9) == 0 && name[9] >= '2' && strncmp(name + 10, "_ID", 3) == 0 &&
           name[13] == '\0';
}

/* The contents of a struct array are the width of a field name, the names, and each field of each struct in turn. */
static enum status read_synsets(struct region *region, const char *path, struct element array, struct devkit *devkit)
{
    struct element size, names, field;
    if (!next_element(&array, &size) || size.length != 4 || !next_element(&array, &names))
        return not_meta(path);
    const size_t width = (size_t)load_le(size.data, 4), fields = width > 0 ? names.length / width : 0;
    if (fields == 0)
        return not_meta(path);
    while (array.length > 0) {
        char wnid[LONGEST_WNID + 1] = "";
        uint64_t number = 0;
        for (size_t f = 0; f < fields; f++) {
            const char *name = (const char *)names.data + f * width;
            const bool is_wnid = width > 4 && strncmp(name, "WNID", 4) == 0 && name[4] == '\0';
            if (!next_element(&array, &field) || (is_wnid && !wnid_of(field, wnid)))
                return not_meta(path);
            if (is_number_field(name, width))
                number = number_of(field);
        }
        TRY(number > 0 && wnid[0] != '\0' ? add_class(region, path, number, wnid, devkit) : not_meta(path));
    }
    return STATUS_OK;
}

/* Replace a compressed element with the element that it holds. */
static enum status inflate_element(struct region *region, const char *path, struct element *element)
{
    uint8_t tag[8] = {}, *bytes = nullptr;
    uLongf length = sizeof tag;
    (void)uncompress(tag, &length, element->data, element->length); /* stops when the tag is full */
    length = (uLongf)load_le(tag + 4, 4) + sizeof tag;
    if (length > LARGEST_MAT)
        return not_meta(path);
    TRY(NEW_IN(region, bytes, length));
    if (uncompress(bytes, &length, element->data, element->length) != Z_OK)
        return not_meta(path);
    struct element all = {.data = bytes, .length = length};
    return next_element(&all, element) ? STATUS_OK : not_meta(path);
}

static enum status parse_mat(struct region *region, const char *path, const uint8_t *bytes, size_t length,
                             struct devkit *devkit)
{
    struct element variable, name;
    if (length < MAT_HEADER || memcmp(bytes + MAT_HEADER - 4, "\0\1IM", 4) != 0)
        return not_meta(path);
    struct element file = {.data = bytes + MAT_HEADER, .length = length - MAT_HEADER};
    while (next_element(&file, &variable)) {
        if (variable.type == TYPE_COMPRESSED)
            TRY(inflate_element(region, path, &variable));
        if (open_matrix(&variable, &name) && name.length == 7 && memcmp(name.data, "synsets", 7) == 0)
            return read_synsets(region, path, variable, devkit);
    }
    return not_meta(path);
}

/* Each line is "WNID NUMBER NAME". */
static enum status read_map(struct region *region, const char *path, struct devkit *devkit)
{
    struct label_table table;
    TRY(label_table_read(region, path, &table));
    for (size_t i = 0; i < table.count; i++)
        TRY(add_class(region, path, strtoull(table.row[i].second, nullptr, 10), table.row[i].first, devkit));
    return STATUS_OK;
}

static enum status read_bytes(const char *path, size_t limit, unsigned char **bytes, size_t *length)
{
    if (!file_is_plain(path))
        return fail(STATUS_FORMAT, "%s is not a regular file", path);
    return file_read_gzip(path, limit, bytes, length);
}

enum status devkit_read(struct region *region, const char *path, struct devkit *devkit)
{
    unsigned char *bytes = nullptr;
    size_t length = 0;
    *devkit = (struct devkit){.wnid = {}};
    if (!ends_with(path, ".mat"))
        return read_map(region, path, devkit);
    enum status status = read_bytes(path, LARGEST_MAT, &bytes, &length);
    if (status >= 0)
        status = bytes != nullptr ? parse_mat(region, path, bytes, length, devkit) : not_meta(path);
    free(bytes);
    return status;
}

struct members {
    struct tar_entry meta, truth;
};

static enum status find_members(void *context, const struct tar_entry *entry)
{
    struct members *members = context;
    const char *name = entry->name != nullptr && entry->plain ? base_name(entry->name) : "";
    if (strcmp(name, "meta.mat") == 0)
        members->meta = *entry;
    if (strcmp(name, "ILSVRC2012_validation_ground_truth.txt") == 0)
        members->truth = *entry;
    return STATUS_OK;
}

enum status devkit_read_archive(struct region *region, const char *path, struct devkit *devkit,
                                struct label_table *truth)
{
    struct members members = {.meta = {.plain = false}};
    unsigned char *bytes = nullptr;
    size_t length = 0;
    enum status status = STATUS_OK;
    *devkit = (struct devkit){.wnid = {}};
    TRY_TO(done, read_bytes(path, LARGEST_ARCHIVE, &bytes, &length));
    const struct tar_source source = {.path = path, .fd = -1, .bytes = bytes, .size = length};
    TRY_TO(done, tar_walk(&source, 0, length, find_members, &members));
    if (bytes == nullptr || !members.meta.plain || !members.truth.plain) {
        status = fail(STATUS_FORMAT, "%s lacks meta.mat or the validation ground truth", path);
        goto done;
    }
    TRY_TO(done, parse_mat(region, path, bytes + members.meta.offset, (size_t)members.meta.length, devkit));
    status = label_table_parse(region, path, (const char *)bytes + members.truth.offset, (size_t)members.truth.length,
                               truth);
done:
    free(bytes);
    return status;
}
