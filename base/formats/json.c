/* json.c - writing JSON documents. */
#include "base/formats/json.h"

#include <errno.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/text.h"

#define LAYOUT (JSON_INDENT(2) | JSON_REAL_PRECISION(12) | JSON_ENCODE_ANY)

json_t *json_number(double value)
{
    return isfinite(value) ? json_real(value) : json_null();
}

json_t *json_name(const char *name)
{
    struct text text = {};
    if (name == nullptr)
        return json_null();
    json_t *json = json_string(name);
    if (json != nullptr)
        return json;
    for (const char *at = name; *at != '\0'; at++)
        text_addf(&text, (unsigned char)*at > 127 ? "\\x%02x" : "%c", (unsigned char)*at);
    json = text.failed ? nullptr : json_string(text_string(&text));
    text_release(&text);
    return json;
}

/* Serialise with a final newline. A NULL document means that jansson ran out of memory while building it. */
static enum status json_text(const json_t *document, struct text *text)
{
    if (document == nullptr)
        return fail(STATUS_NO_MEMORY, "out of memory: building a JSON document");
    char *dump = json_dumps(document, LAYOUT);
    if (dump == nullptr)
        return fail(STATUS_NO_MEMORY, "out of memory: writing a JSON document");
    text_add(text, dump);
    text_add(text, "\n");
    free(dump);
    return text_check(text);
}

enum status json_print(FILE *stream, const json_t *document)
{
    struct text text = {};
    enum status status = json_text(document, &text);
    if (status == STATUS_OK && (fwrite(text.data, 1, text.length, stream) != text.length || fflush(stream) != 0))
        status = fail(STATUS_IO, "write JSON: %s", strerror(errno));
    text_release(&text);
    return status;
}

enum status json_write(const char *path, const json_t *document)
{
    struct text text = {};
    enum status status = json_text(document, &text);
    if (status == STATUS_OK)
        status = file_write_atomic(path, text.data, text.length);
    text_release(&text);
    return status;
}

json_t *json_count(uint64_t count)
{
    return json_integer((json_int_t)count);
}

json_t *json_extend(json_t *object, const struct json_member *members)
{
    for (; members->key != nullptr; members++) {
        if (json_object_set_new(object, members->key, members->value) != 0) {
            json_decref(object);
            object = nullptr;
        }
    }
    return object;
}
