/* report.c - the list of findings, as text and as JSON. */
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "cli/common/program.h"
#include "cli/doctor/doctor.h"

static const char *const verdict_words[] = {"ok", "note", "bad"};

/* Replace control and non-ASCII bytes, so that the text is one line and valid in JSON. */
static void make_plain(char *text)
{
    for (; *text != '\0'; text++)
        if (*text < ' ' || *text > '~')
            *text = ' ';
}

void report_enter(struct report *report, const char *group)
{
    (void)snprintf(report->group, sizeof report->group, "%s", group);
}

/* Omit the latest of the mildest findings, but no transport. Returns false if all are graver than `verdict`. */
static bool omit_milder(struct report *report, enum verdict verdict)
{
    struct finding *mildest = report->finding, *end = report->finding + report->count;
    for (struct finding *finding = report->finding; finding < end; finding++)
        if (finding->verdict <= mildest->verdict && strcmp(finding->group, "transport") != 0)
            mildest = finding;
    report->omitted++;
    if (mildest->verdict > verdict)
        return false;
    memmove(mildest, mildest + 1, (size_t)(end - mildest - 1) * sizeof *mildest);
    report->count--;
    return true;
}

void report_add(struct report *report, enum verdict verdict, const char *name, const char *cure, const char *format,
                ...)
{
    va_list arguments;
    if (report->count == DOCTOR_FINDINGS && !omit_milder(report, verdict))
        return;
    struct finding *finding = &report->finding[report->count];
    *finding = (struct finding){.verdict = verdict};
    memcpy(finding->group, report->group, sizeof finding->group);
    (void)snprintf(finding->name, sizeof finding->name, "%s", name);
    (void)snprintf(finding->cure, sizeof finding->cure, "%s", cure != nullptr && verdict != DOCTOR_OK ? cure : "");
    va_start(arguments, format);
    (void)vsnprintf(finding->value, sizeof finding->value, format, arguments);
    va_end(arguments);
    make_plain(finding->name);
    make_plain(finding->value);
    report->count++;
}

void report_add_no_adapter(struct report *report, const char *name)
{
    if (report->count == DOCTOR_FINDINGS && !omit_milder(report, DOCTOR_OK))
        return;
    report_add(report, DOCTOR_OK, name, nullptr, "no adapter found");
    report->finding[report->count - 1].no_adapter = true;
}

enum status report_read(struct report *report, json_t *document)
{
    json_t *checks = json_object_get(document, "checks");
    for (size_t i = 0; i < json_array_size(checks); i++) {
        const char *group = nullptr, *name = nullptr, *word = nullptr, *value = nullptr;
        json_t *cure = nullptr;
        int verdict = DOCTOR_OK;
        if (json_unpack(json_array_get(checks, i), "{ss ss ss ss so}", "group", &group, "name", &name, "verdict", &word,
                        "value", &value, "cure", &cure) != 0)
            return fail(STATUS_FORMAT, "chorale doctor --local printed a malformed finding");
        while (verdict < DOCTOR_BAD && strcmp(verdict_words[verdict], word) != 0)
            verdict++;
        report_enter(report, group);
        if (json_is_true(json_object_get(json_array_get(checks, i), "no_adapter")))
            report_add_no_adapter(report, name);
        else
            report_add(report, (enum verdict)verdict, name, json_string_value(cure), "%s", value);
    }
    return json_array_size(checks) > 0 ? STATUS_OK : fail(STATUS_FORMAT, "chorale doctor --local printed no findings");
}

static enum status print_text(const struct report *report)
{
    for (const struct finding *f = report->finding; f < report->finding + report->count; f++)
        printf("%-4s  %-9s  %-14s  %s%s%s\n", verdict_words[f->verdict], f->group, f->name, f->value,
               f->cure[0] != '\0' ? ": " : "", f->cure);
    return program_flush();
}

static enum status print_json(const struct report *report, bool ok)
{
    json_t *checks = json_array();
    for (const struct finding *f = report->finding; f < report->finding + report->count; f++)
        json_array_append_new(checks, json_pack("{ss ss ss ss ss? sb}", "group", f->group, "name", f->name, "verdict",
                                                verdict_words[f->verdict], "value", f->value, "cure",
                                                f->cure[0] != '\0' ? f->cure : nullptr, "no_adapter", f->no_adapter));
    return program_print_json(
        json_pack("{sb ss ss so}", "ok", ok, "version", CHORALE_VERSION, "commit", CHORALE_COMMIT, "checks", checks));
}

int report_print(const struct report *report, bool json)
{
    bool ok = true;
    for (int i = 0; i < report->count; i++)
        ok = ok && report->finding[i].verdict != DOCTOR_BAD;
    const enum status status = json ? print_json(report, ok) : print_text(report);
    if (report->omitted > 0)
        (void)fprintf(stderr, "chorale: doctor omits the %d mildest findings\n", report->omitted);
    return status < 0 ? program_error(status) : !ok;
}
