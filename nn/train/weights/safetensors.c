/* safetensors.c - see safetensors.h. */
#include "nn/train/weights/safetensors.h"

#include <errno.h>
#include <fcntl.h>
#include <stdckdint.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/file.h"
#include "base/half.h"
#include "base/memory.h"
#include "base/option.h"
#include "nn/data/reader.h"

constexpr int LENGTH_BYTES = 8;
#define METADATA "__metadata__"
#define CURE ": copy or download the file again"
#define FROM_PYTORCH                                                                                                   \
    "python3 -c 'import argparse, sys, torch, safetensors.torch as s; "                                                \
    "getattr(torch.serialization, \"add_safe_globals\", list)([argparse.Namespace]); "                                 \
    "d = torch.load(sys.argv[1], \"cpu\", weights_only=True); "                                                        \
    "d = next((d[k] for k in (\"state_dict\", \"model_state_dict\", \"model\", \"net\") if k in d), d); "              \
    "s.save_file({k: v.contiguous() for k, v in d.items()}, sys.argv[2])' "                                            \
    "IN.pth OUT.safetensors"

/* Returns 0 for an unknown type. */
static size_t type_bytes(const char *dtype)
{
    static const char *const types[] = {"BOOL|U8|I8|F8_E4M3|F8_E5M2", "F16|BF16|I16|U16", "F32|I32|U32", "F64|I64|U64"};
    for (size_t k = 0; dtype != nullptr && k < countof(types); k++)
        if (choice_index(types[k], dtype) >= 0)
            return (size_t)1 << k;
    return 0;
}

static bool is_size(const json_t *number)
{
    return json_is_integer(number) && json_integer_value(number) >= 0;
}

static bool tensor_bytes(const char *dtype, const json_t *shape, size_t *bytes)
{
    *bytes = type_bytes(dtype);
    bool valid = *bytes > 0 && json_is_array(shape);
    for (size_t k = 0; valid && k < json_array_size(shape); k++)
        valid = is_size(json_array_get(shape, k)) &&
                !ckd_mul(bytes, *bytes, (size_t)json_integer_value(json_array_get(shape, k)));
    return valid;
}

/* ---- reading ---- */

struct range {
    uint64_t begin, end;
    const char *name;
};

static struct range range_of(const char *name, const json_t *tensor)
{
    const json_t *offsets = json_object_get(tensor, "data_offsets");
    return (struct range){(uint64_t)json_integer_value(json_array_get(offsets, 0)),
                          (uint64_t)json_integer_value(json_array_get(offsets, 1)), name};
}

static enum status check_tensor(const char *name, const json_t *tensor)
{
    const json_t *offsets = json_object_get(tensor, "data_offsets");
    const struct range range = range_of(name, tensor);
    size_t bytes;
    if (!tensor_bytes(json_string_value(json_object_get(tensor, "dtype")), json_object_get(tensor, "shape"), &bytes))
        return fail(STATUS_FORMAT, "tensor %.200s has an invalid shape or an unknown dtype" CURE, name);
    if (json_array_size(offsets) != 2 || !is_size(json_array_get(offsets, 0)) || !is_size(json_array_get(offsets, 1)) ||
        range.end < range.begin || range.end - range.begin != bytes)
        return fail(STATUS_FORMAT, "tensor %.200s has %zu bytes, which contradicts its data_offsets" CURE, name, bytes);
    return STATUS_OK;
}

static int by_position(const void *a, const void *b)
{
    const struct range *x = a, *y = b;
    return x->begin != y->begin ? (x->begin > y->begin) - (x->begin < y->begin) : (x->end > y->end) - (x->end < y->end);
}

static enum status check_ranges(const struct safetensors *file, struct range *range, uint64_t length)
{
    const char *name;
    json_t *tensor;
    size_t count = 0;
    uint64_t end = 0;
    json_object_foreach(file->tensors, name, tensor)
    {
        TRY(check_tensor(name, tensor));
        range[count++] = range_of(name, tensor);
    }
    qsort(range, count, sizeof *range, by_position);
    for (size_t k = 0; k < count; end = range[k++].end)
        if (range[k].begin != end)
            return fail(STATUS_FORMAT, "tensor %.200s %s" CURE, range[k].name,
                        range[k].begin < end ? "overlaps another one" : "follows a gap");
    end += file->start;
    if (end != length)
        return fail(STATUS_FORMAT, "%s: it has %llu bytes, but its header implies %llu" CURE,
                    length < end ? "truncated" : "too long", (unsigned long long)length, (unsigned long long)end);
    return STATUS_OK;
}

static enum status read_at(const struct safetensors *file, uint64_t offset, void *to, size_t bytes)
{
    return file_pread(file->fd, "of the weights", offset, to, bytes);
}

/* Check the first bytes, which also tell what else the file is. */
static enum status read_length(struct safetensors *file, uint64_t length, size_t *bytes)
{
    uint8_t first[32] = {};
    TRY(read_at(file, 0, first, length < sizeof first ? (size_t)length : sizeof first));
    const uint64_t header = load_le(first, LENGTH_BYTES);
    if (first[LENGTH_BYTES] != '{' && (memcmp(first, "PK\3\4", 4) == 0 || first[0] == 0x80))
        return fail(STATUS_FORMAT, "this is PyTorch's own format: convert it with %s", FROM_PYTORCH);
    if (memcmp(first, "version https://git-lfs", strlen("version https://git-lfs")) == 0)
        return fail(STATUS_FORMAT, "this is only a pointer of Git LFS: run git lfs pull");
    if (first[LENGTH_BYTES] != '{')
        return fail(STATUS_FORMAT, "neither a safetensors file nor a checkpoint: pass one of these");
    if (header > length - LENGTH_BYTES)
        return fail(STATUS_FORMAT, "truncated: it has %llu bytes, but its header alone has %llu" CURE,
                    (unsigned long long)length, (unsigned long long)header);
    if (header > SAFETENSORS_HEADER_MOST)
        return fail(STATUS_FORMAT, "its header has %llu bytes, and the limit is %d: save only the model's tensors",
                    (unsigned long long)header, SAFETENSORS_HEADER_MOST);
    *bytes = (size_t)header;
    file->start = LENGTH_BYTES + header;
    return STATUS_OK;
}

static enum status parse_header(struct safetensors *file, char *text, size_t bytes)
{
    json_error_t error;
    TRY(read_at(file, LENGTH_BYTES, text, bytes));
    file->tensors = json_loadb(text, bytes, JSON_REJECT_DUPLICATES, &error);
    if (file->tensors == nullptr)
        return fail(STATUS_FORMAT, "its header is invalid: %s" CURE, error.text);
    file->metadata = json_incref(json_object_get(file->tensors, METADATA));
    (void)json_object_del(file->tensors, METADATA);
    return STATUS_OK;
}

enum status safetensors_open(const char *path, struct safetensors *file)
{
    struct stat about;
    struct range *range = nullptr;
    char *text = nullptr;
    size_t bytes = 0;
    enum status status;
    *file = (struct safetensors){.fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK)}; /* do not block on a pipe */
    if (file->fd < 0 || fstat(file->fd, &about) != 0)
        return fail(STATUS_IO, "%s: check the path", strerror(errno));
    if (!S_ISREG(about.st_mode))
        return fail(STATUS_IO, "not a regular file: save it to one first");
    TRY(file_log_input(path));
    TRY(read_length(file, (uint64_t)about.st_size, &bytes));
    TRY_TO(done, NEW(text, bytes + 1));
    TRY_TO(done, parse_header(file, text, bytes));
    TRY_TO(done, NEW(range, json_object_size(file->tensors) + 1));
    status = check_ranges(file, range, (uint64_t)about.st_size);
done:
    free(text);
    free(range);
    return status;
}

void safetensors_close(struct safetensors *file)
{
    if (file->fd >= 0)
        (void)close(file->fd);
    json_decref(file->tensors);
    json_decref(file->metadata);
}

enum status safetensors_read(const struct safetensors *file, const json_t *tensor, float *to)
{
    const char *dtype = json_string_value(json_object_get(tensor, "dtype"));
    const struct range range = range_of(nullptr, tensor);
    const size_t bytes = (size_t)(range.end - range.begin);
    uint16_t *halves;
    if (strcmp(dtype, "F32") == 0)
        return read_at(file, file->start + range.begin, to, bytes);
    if (choice_index("F16|BF16", dtype) < 0)
        return fail(STATUS_FORMAT, "its dtype is %s: save it as F32, F16 or BF16", dtype);
    TRY(NEW(halves, bytes / sizeof *halves + 1));
    const enum status status = read_at(file, file->start + range.begin, halves, bytes);
    if (strcmp(dtype, "F16") == 0)
        f16_decode(to, halves, bytes / sizeof *halves);
    else
        bf16_decode(to, halves, bytes / sizeof *halves);
    free(halves);
    return status;
}

/* ---- writing ---- */

static enum status write_header(struct file_writer *writer, const struct safetensors_tensor *tensor, size_t count,
                                json_t *metadata)
{
    json_t *header = json_pack("{sO}", METADATA, metadata);
    struct text text = {};
    for (size_t k = 0, at = 0, bytes = 0; k < count; k++, at += bytes) {
        (void)tensor_bytes(tensor[k].dtype, tensor[k].shape, &bytes);
        header = JSON_EXTEND(
            header, {tensor[k].name, json_pack("{ss sO s[II]}", "dtype", tensor[k].dtype, "shape", tensor[k].shape,
                                               "data_offsets", (json_int_t)at, (json_int_t)(at + bytes))});
    }
    char *dump = json_dumps(header, JSON_COMPACT);
    if (dump != nullptr)
        text_addf(&text, "%s%*s", dump, (int)(-strlen(dump) % LENGTH_BYTES), ""); /* the padding aligns the tensors */
    const uint64_t length = text.length;
    enum status status = dump != nullptr ? text_check(&text) : fail(STATUS_NO_MEMORY, "out of memory for the header");
    TRY_TO(done, status);
    TRY_TO(done, file_append(writer, &length, sizeof length));
    status = file_append(writer, text.data, text.length);
done:
    text_release(&text);
    free(dump);
    json_decref(header);
    return status;
}

enum status safetensors_write(const char *path, const struct safetensors_tensor *tensor, size_t count, json_t *metadata)
{
    struct file_writer *writer;
    TRY(file_begin(path, &writer));
    enum status status = write_header(writer, tensor, count, metadata);
    for (size_t k = 0, bytes = 0; status >= 0 && k < count; k++) {
        (void)tensor_bytes(tensor[k].dtype, tensor[k].shape, &bytes);
        status = file_append(writer, tensor[k].data, bytes);
    }
    if (status >= 0)
        return file_commit(writer);
    file_abandon(writer);
    return status;
}
