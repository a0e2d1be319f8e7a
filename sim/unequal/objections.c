/* objections.c - see objections.h. */
#include "sim/unequal/objections.h"

void objections_add(struct objections *objections, enum objection_kind kind, size_t line)
{
    struct objection *objection = &objections->of[kind];
    if (objection->last_line == line)
        return;
    if (objection->lines == 0)
        text_add(&objection->message, status_message());
    if (objection->lines < OBJECTION_LINES)
        objection->line[objection->lines] = line;
    objection->lines++;
    objection->last_line = line;
}

bool objections_exist(const struct objections *objections)
{
    for (int kind = 0; kind < OBJECTION_KINDS; kind++)
        if (objections->of[kind].lines > 0)
            return true;
    return false;
}

static void add_further_lines(const struct objection *objection, struct text *text)
{
    if (objection->lines < 2)
        return;
    text_addf(text, " (likewise line%s %zu", plural(objection->lines - 1), objection->line[1]);
    for (size_t i = 2; i < objection->lines && i < OBJECTION_LINES; i++)
        text_addf(text, ", %zu", objection->line[i]);
    if (objection->lines > OBJECTION_LINES)
        text_addf(text, " and %zu more", objection->lines - OBJECTION_LINES);
    text_add(text, ")");
}

enum status objections_report(struct objections *objections, const char *name)
{
    struct text all = {0};
    for (struct objection *objection = objections->of; objection < objections->of + OBJECTION_KINDS; objection++) {
        if (objection->lines == 0)
            continue;
        if (all.length == 0)
            text_addf(&all, "%s:%zu: ", name, objection->line[0]);
        else
            text_addf(&all, "; also, line %zu: ", objection->line[0]);
        text_add(&all, text_string(&objection->message));
        add_further_lines(objection, &all);
        text_release(&objection->message);
    }
    const enum status status = all.length > 0 ? fail(STATUS_FORMAT, "%s", text_string(&all)) : text_check(&all);
    text_release(&all);
    return status;
}
