/* label_table.c - label files as text and as XML. */
#include "nn/data/formats/label_table.h"

#include <expat.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/formats/table.h"
#include "nn/data/reader.h"

constexpr size_t LARGEST_TABLE = (size_t)256 << 20;
constexpr size_t LARGEST_XML = (size_t)1 << 20;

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
    const int separator = strchr(line, '\t') != nullptr  ? '\t'
                          : strchr(line, ',') != nullptr ? ','
                          : strchr(line, ';') != nullptr ? ';'
                                                         : ' ';
    char *second = strchr(line, separator);
    if (second == nullptr)
        return (struct label_row){.first = line, .second = ""};
    *second++ = '\0';
    char *third = separator != ' ' ? strchr(second, separator) : nullptr;
    if (third != nullptr)
        *third++ = '\0';
    return (struct label_row){
        .first = trimmed(line), .second = trimmed(second), .more = third != nullptr && *third != '\0'};
}

enum status label_table_parse(struct region *region, const char *path, const char *text, size_t length,
                              struct label_table *table)
{
    char *line = nullptr;
    size_t rows = 0;
    *table = (struct label_table){.row = nullptr};
    if (memchr(text, '\0', length) != nullptr)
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
    char *text = nullptr;
    size_t length = 0;
    TRY(read_text(path, LARGEST_TABLE, &text, &length));
    const enum status status = label_table_parse(region, path, text != nullptr ? text : "", length, table);
    free(text);
    return status;
}

/* Both lists are in the order of preference. Letter case and underscores do not matter. */
static const char *const label_headings[] = {"label",  "class",  "labelname", "classname", "category",
                                             "target", "labels", "classid",   "labelid",   nullptr};
static const char *const image_headings[] = {"filename", "file", "filepath", "path", "imagepath", "imagename",
                                             "image",    "img",  "imageid",  "id",   "name",      nullptr};

/* Return the first of `names` that the header has, or NO_COLUMN. */
static size_t column_of(const struct table_row *header, const char *const *names)
{
    size_t column = NO_COLUMN;
    for (; *names != nullptr && column == NO_COLUMN; names++)
        column = table_column(header, *names);
    return column;
}

static bool is_header(const struct table_row *row, const struct table_row *)
{
    return column_of(row, label_headings) != NO_COLUMN && column_of(row, image_headings) != NO_COLUMN;
}

/* Row N of `table` stays line N of the file. */
static enum status take_columns(struct region *region, const struct table *frame, size_t image, size_t label,
                                struct label_table *table)
{
    table->count = table->capacity = frame->row[frame->rows - 1].line;
    TRY(NEW_IN(region, table->row, table->count));
    for (size_t r = 0; r < table->count; r++)
        table->row[r] = (struct label_row){.first = "", .second = ""};
    for (const struct table_row *row = frame->row + 1; row < frame->row + frame->rows; row++) {
        char *first = nullptr, *second = nullptr;
        TRY(format_in(region, &first, "%s", image < row->cells ? row->cell[image] : ""));
        TRY(format_in(region, &second, "%s", label < row->cells ? row->cell[label] : ""));
        table->row[row->line - 1] = (struct label_row){.first = first, .second = second};
    }
    return STATUS_OK;
}

/* Blanks separate no further columns, because the name of a class may have some. */
static enum status follow_header(struct region *region, const char *path, const char *text, struct label_table *table)
{
    struct table frame = {.name = path};
    enum status status = table_split(text, is_header, &frame);
    if (status == STATUS_OK && frame.separator != TABLE_ALIGNED)
        status = take_columns(region, &frame, column_of(frame.row, image_headings),
                              column_of(frame.row, label_headings), table);
    table_release(&frame);
    return status == STATUS_FORMAT || status == STATUS_AGAIN ? STATUS_OK : status;
}

/* pandas writes a column of integers as reals once one of them is missing. */
static enum status mend_row(struct region *region, struct label_row *row)
{
    const size_t digits = strspn(row->second, "0123456789");
    char *copy = nullptr;
    if (digits > 0 && (strcmp(row->second + digits, ".0") == 0 || strcmp(row->second + digits, ",0") == 0)) {
        TRY(format_in(region, &copy, "%.*s", (int)digits, row->second));
        row->second = copy;
    }
    if (strchr(row->first, '\\') == nullptr)
        return STATUS_OK;
    TRY(format_in(region, &copy, "%s", row->first));
    for (char *at = strchr(copy, '\\'); at != nullptr; at = strchr(at, '\\'))
        *at = '/';
    row->first = copy;
    return STATUS_OK;
}

enum status label_table_read_frame(struct region *region, const char *path, struct label_table *table)
{
    char *text = nullptr;
    size_t length = 0;
    TRY(read_text(path, LARGEST_TABLE, &text, &length));
    enum status status = label_table_parse(region, path, text != nullptr ? text : "", length, table);
    if (status == STATUS_OK)
        status = follow_header(region, path, text, table);
    for (size_t r = 0; status == STATUS_OK && r < table->count; r++)
        status = mend_row(region, &table->row[r]);
    free(text);
    return status;
}

/* `matched` counts the open elements that follow the path annotation/object/name. */
struct annotation {
    int depth, matched;
    bool done;
    struct text name;
};

static void on_start(void *context, const char *element, const char **)
{
    static const char *const path[] = {"annotation", "object", "name"};
    struct annotation *annotation = context;
    if (annotation->depth == annotation->matched && annotation->depth < 3 &&
        strcmp(element, path[annotation->depth]) == 0)
        annotation->matched++;
    annotation->depth++;
}

static void on_end(void *context, const char *)
{
    struct annotation *annotation = context;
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
    char *text = nullptr, *name = nullptr;
    size_t length = 0;
    enum status status = STATUS_OK;
    XML_Parser parser = XML_ParserCreate(nullptr);
    if (parser == nullptr)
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
