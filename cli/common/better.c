/* better.c - see better.h. */
#include "cli/common/better.h"

#include <string.h>

#include "algos/plan/bucket.h"
#include "cli/common/shell.h"

static bool leaves_inner_open(const struct spec *spec)
{
    return spec->kind == SPEC_METHOD && option_find(spec->table, "inner") != nullptr &&
           !option_given(&spec->options, "inner");
}

enum status better_form(const struct advice_request *request, struct spec *spec, size_t *bucket)
{
    struct advice_request wanted = *request;
    struct candidate way = advice_given(request);
    if (leaves_inner_open(request->train.spec))
        wanted.method = request->train.spec;
    else
        wanted.keeps |= KEEPS_SCHEDULE;
    const unsigned all = KEEPS_SCHEDULE | KEEPS_BUCKET | KEEPS_OVERLAP;
    if (wanted.keeps != all && request->train.workers > 1)
        TRY(advice_improve(&wanted, &way));
    *bucket = way.bucket;
    TRY(candidate_spec(&way, spec));
    const enum status status = spec_use_pages(spec, wire_format_page(request->train.network.wire));
    if (status < 0)
        spec_release(spec);
    return status;
}

static enum status add_method(const struct spec *given, const struct candidate *way, struct text *text)
{
    struct text before = {}, after = {};
    struct spec spec;
    TRY(candidate_spec(way, &spec));
    spec_canonical(given, &before);
    spec_canonical(&spec, &after);
    if (strcmp(text_string(&before), text_string(&after)) != 0)
        shell_add_option(text, "allreduce", text_string(&after));
    text_release(&before);
    text_release(&after);
    spec_release(&spec);
    return STATUS_OK;
}

/* The default bucket depends on the overlap, so it is named with it. */
enum status better_options(const struct advice_request *request, const struct candidate *way, struct text *text)
{
    const struct sim_train_request *given = &request->train;
    TRY(add_method(given->spec, way, text));
    if (way->overlap != given->overlap)
        text_addf(text, " --overlap=%s", overlap_name(way->overlap));
    if (way->overlap != given->overlap || way->bucket != given->bucket) {
        text_add(text, " --bucket=");
        bucket_describe(way->bucket, text);
    }
    if (strcmp(way->wire, request->wire) != 0)
        shell_add_option(text, "wire", way->wire);
    return text_check(text);
}
