/* label_table.c - label files as text and as XML. */
#include "nn/data/formats/label_table.h"

#include <expat.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "nn/data/reader.h"

#define LARGEST_TABLE ((size_t)256 << 20)
#define LARGEST_XML ((size_t)1 << 20)

static char *trimmed(char *field)
{
    field += strspn(field, " \"");
    size_t length = strlen(field);
    while (length > 0 && (field[length - 1] == ' ' || field[length - 1] == '"'))
        field[--length] = '\0';
    return field;
}

static struct label_row split_line(char *line)
{
    line = trimmed(line);
    const int separator = strchr(line, '\t') != NULL  ? '\t'
                          : strchr(line, ',') != NULL ? ','
                          : strchr(line, ';') != NULL ? ';'
                                                      : ' ';
    char *second = strchr(line, separator);
    if (second == NULL)
        return (struct label_row){.first = line, .second = ""};
    *second++ = '\0';
    char *third = separator != ' ' ? strchr(second, separator) : NULL;
    if (third != NULL)
        *third++ = '\0';
    return (struct label_row){
        .first = trimmed(line), .second = trimmed(second), .more = third != NULL && *third != '\0'};
}

enum status label_table_parse(struct region *region, const char *path, const char *text, size_t length,
                              struct label_table *table)
{
    char *line = NULL;
    size_t rows = 0;
    *table = (struct label_table){.row = NULL};
    if (memchr(text, '\0', length) != NULL)
        return fail(STATUS_FORMAT, "%s contains NUL bytes (UTF-16?); save it as UTF-8", path);
    TRY(NEW_IN(region, line, length + 1));
    memcpy(line, text, length);
    while (*line != '\0') {
        char *end = line + strcspn(line, "\r\n"), *next = end + (strncmp(end, "\r\n", 2) == 0 ? 2 : *end != '\0');
        *end = '\0';
        TRY(GROW_IN(region, table->row, table->capacity, rows + 1));
        table->row[rows] = split_line(line);
        if (table->row[rows++].first[0] != '\0')
            table->count = rows;
        line = next;
    }
    return table->count > 0 ? STATUS_OK : fail(STATUS_FORMAT, "%s is empty", path);
}

static enum status read_text(const char *path, size_t limit, char **text, size_t *length)
{
    return file_is_plain(path) ? file_read(path, limit, text, length)
                               : fail(STATUS_FORMAT, "%s is not a regular file", path);
}

enum status label_table_read(struct region *region, const char *path, struct label_table *table)
{
    char *text = NULL;
    size_t length = 0;
    TRY(read_text(path, LARGEST_TABLE, &text, &length));
    const enum status status = label_table_parse(region, path, text != NULL ? text : "", length, table);
    free(text);
    return status;
}

/* `matched` counts the open elements that follow the path annotation/object/name. */
struct annotation {
    int depth, matched;
    bool done;
    struct text name;
};

static void on_start(void *context, const char *element, const char **attributes)
{
    static const char *const path[] = {"annotation", "object", "name"};
    struct annotation *annotation = context;
    (void)attributes;
    if (annotation->depth == annotation->matched && annotation->depth < 3 &&
        strcmp(element, path[annotation->depth]) == 0)
        annotation->matched++;
    annotation->depth++;
}

static void on_end(void *context, const char *element)
{
    struct annotation *annotation = context;
    (void)element;
    annotation->done = annotation->done || annotation->matched == 3;
    if (annotation->matched == annotation->depth--)
        annotation->matched--;
}

static void on_text(void *context, const char *text, int length)
{
    struct annotation *annotation = context;
    for (int i = 0; annotation->matched == 3 && !annotation->done && i < length; i++)
        text_add_bytes(&annotation->name, (unsigned char)text[i] < ' ' ? " " : text + i, 1);
}

enum status label_of_xml(struct region *region, const char *path, const char **class_name)
{
    struct annotation annotation = {.depth = 0};
    char *text = NULL, *name = NULL;
    size_t length = 0;
    enum status status = STATUS_OK;
    XML_Parser parser = XML_ParserCreate(NULL);
    if (parser == NULL)
        return fail(STATUS_NO_MEMORY, "out of memory for an XML parser");
    TRY_TO(done, read_text(path, LARGEST_XML, &text, &length));
    XML_SetUserData(parser, &annotation);
    XML_SetElementHandler(parser, on_start, on_end);
    XML_SetCharacterDataHandler(parser, on_text);
    if (XML_Parse(parser, text, (int)length, 1) != XML_STATUS_OK)
        TRY_TO(done, fail(STATUS_FORMAT, "%s: %s", path, XML_ErrorString(XML_GetErrorCode(parser))));
    TRY_TO(done, text_check(&annotation.name));
    TRY_TO(done, format_in(region, &name, "%s", text_string(&annotation.name)));
    *class_name = trimmed(name);
done:
    XML_ParserFree(parser);
    text_release(&annotation.name);
    free(text);
    return status;
}
