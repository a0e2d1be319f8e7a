/* json.h - building and writing JSON documents; jansson does the work (its output ignores the locale). */
#ifndef CHORALE_BASE_JSON_H
#define CHORALE_BASE_JSON_H

#include <jansson.h>
#include <stdint.h>
#include <stdio.h>

#include "base/status.h"

/* Return a new JSON number, or null for nan and inf, which JSON cannot represent. */
json_t *json_number(double value);
/* Return a new JSON string, or JSON null if `name` is NULL. If `name` is not valid UTF-8, its bytes above 127 are
 * escaped like "\xff". Use this for file paths. */
json_t *json_name(const char *name);
/* Print the document and a newline. Real numbers have 12 significant digits. */
enum status json_print(FILE *stream, const json_t *document);
/* Like json_print(), but into a file by file_write_atomic(). */
enum status json_write(const char *path, const json_t *document);

json_t *json_count(uint64_t count); /* json_integer() for unsigned values */

/* Add members to an object and return the object: JSON_EXTEND(json_object(), {"steps", json_count(n)}, ...). The macro
 * takes ownership of all arguments. If an argument is NULL, the macro frees the others and returns NULL. With nested
 * calls, check only the outermost result. */
#define JSON_EXTEND(object, ...) json_extend(object, (const struct json_member[]){__VA_ARGS__, {nullptr, nullptr}})
struct json_member {
    const char *key;
    json_t *value;
};
json_t *json_extend(json_t *object, const struct json_member *members);

#endif
