/* msccl.c - parses MSCCL's XML with Expat and validates each element. */
#include "algos/formats/msccl.h"

#include <expat.h>
#include <string.h>

#include "base/text.h"

constexpr int MOST_BLOCKS = 1024;   /* per GPU */
constexpr int MOST_STEPS = 1048576; /* per file */

enum level { LEVEL_ALGO, LEVEL_GPU, LEVEL_BLOCK, LEVEL_STEP, LEVELS };

struct reader {
    XML_Parser parser;
    struct msccl *msccl;
    struct msccl_gpu *gpu; /* the open <gpu> */
    enum status status;    /* the first error of a handler */
    int depth;             /* number of open elements */
    int line, algo_line;   /* lines of the current element and of <algo> */
    const char *element;
    const char **attributes; /* name, value, name, value, ..., NULL */
};

#define invalid(reader, ...) MSCCL_FAIL((reader)->msccl, (reader)->line, __VA_ARGS__)

static const struct msccl_form forms[MSCCL_TYPES] = {
    [MSCCL_S] = {"s", .sends = true, .src = true},
    [MSCCL_R] = {"r", .receives = true, .dst = true},
    [MSCCL_RCS] = {"rcs", .receives = true, .sends = true, .dst = true},
    [MSCCL_RRS] = {"rrs", .receives = true, .sends = true, .reduces = true, .src = true},
    [MSCCL_RRC] = {"rrc", .receives = true, .reduces = true, .src = true, .dst = true},
    [MSCCL_RRCS] = {"rrcs", .receives = true, .sends = true, .reduces = true, .src = true, .dst = true},
    [MSCCL_CPY] = {"cpy", .src = true, .dst = true},
    [MSCCL_RE] = {"re", .reduces = true, .src = true, .dst = true},
    [MSCCL_NOP] = {"nop"},
};

/* ---- attributes ---- */

static const char *attribute(const struct reader *reader, const char *name)
{
    for (const char **pair = reader->attributes; *pair != nullptr; pair += 2)
        if (strcmp(pair[0], name) == 0)
            return pair[1];
    return nullptr;
}

/* Refuse attributes that are not in the space-separated list `known`. */
static enum status check_known(const struct reader *reader, const char *known)
{
    for (const char **name = reader->attributes; *name != nullptr; name += 2) {
        const char *at = strstr(known, *name);
        while (at != nullptr && ((at > known && at[-1] != ' ') || strcspn(at, " ") != strlen(*name)))
            at = strstr(at + 1, *name);
        if (at == nullptr)
            return invalid(reader, "unknown attribute %.40s of <%s>: expected one of %s", *name, reader->element,
                           known);
    }
    return STATUS_OK;
}

static enum status number(const struct reader *reader, const char *name, long min, long max, long *value)
{
    const char *text = attribute(reader, name);
    long long parsed = 0;
    if (text == nullptr)
        return invalid(reader, "<%s> has no %s", reader->element, name);
    if (text[0] == '+' || parse_int(text, &parsed) < 0 || parsed < min || parsed > max)
        return invalid(reader, "%s=\"%.40s\" of <%s>: expected %ld to %ld", name, text, reader->element, min, max);
    *value = (long)parsed;
    return STATUS_OK;
}

/* A missing attribute has the value `min`. */
static enum status optional_number(const struct reader *reader, const char *name, long min, long max, long *value)
{
    *value = min;
    return attribute(reader, name) != nullptr ? number(reader, name, min, max, value) : STATUS_OK;
}

/* ---- steps ---- */

static enum status read_type(const struct reader *reader, uint8_t *type)
{
    const char *text = attribute(reader, "type");
    if (text == nullptr)
        return invalid(reader, "<step> has no type");
    for (unsigned t = 0; t < MSCCL_TYPES; t++)
        if (strcmp(text, forms[t].name) == 0) {
            *type = (uint8_t)t;
            return STATUS_OK;
        }
    return invalid(reader, "type=\"%.40s\": expected one of s r rcs rrs rrc rrcs cpy re nop", text);
}

static enum status read_location(const struct reader *reader, const char *buffer_name, const char *offset_name,
                                 uint32_t count, struct msccl_location *location)
{
    static const char letters[] = "ios";
    const char *text = attribute(reader, buffer_name);
    const char *letter = text != nullptr && strlen(text) == 1 ? strchr(letters, text[0]) : nullptr;
    long offset = 0;
    if (letter == nullptr)
        return invalid(reader, "%s of <step> must be i, o or s", buffer_name);
    location->buffer = (uint8_t)(letter - letters);
    TRY(number(reader, offset_name, 0, MSCCL_MOST_CHUNKS, &offset));
    location->offset = (uint32_t)offset;
    if (location->offset + count > reader->gpu->chunks[location->buffer])
        return invalid(reader, "%s=\"%ld\" cnt=\"%u\" is out of bounds: the %c buffer has %u chunks", offset_name,
                       offset, (unsigned)count, *letter, (unsigned)reader->gpu->chunks[location->buffer]);
    if (reader->msccl->in_place && location->buffer == MSCCL_OUTPUT)
        location->buffer = MSCCL_INPUT;
    return STATUS_OK;
}

static enum status read_operands(const struct reader *reader, struct msccl_step *step)
{
    const struct msccl_location *a = &step->src, *b = &step->dst;
    long count = 0;
    if (step->type != MSCCL_NOP)
        TRY(number(reader, "cnt", 1, MSCCL_MOST_CHUNKS, &count));
    step->count = (uint32_t)count;
    if (step->form->src)
        TRY(read_location(reader, "srcbuf", "srcoff", step->count, &step->src));
    if (step->form->dst)
        TRY(read_location(reader, "dstbuf", "dstoff", step->count, &step->dst));
    /* Refuse a partial overlap: the result would depend on the order of the chunks, which MSCCL leaves undefined. */
    if (step->form->src && step->form->dst && a->buffer == b->buffer && a->offset != b->offset &&
        a->offset < b->offset + step->count && b->offset < a->offset + step->count)
        return invalid(reader, "source and destination partly overlap");
    return STATUS_OK;
}

static enum status read_dependency(const struct reader *reader, struct msccl_step *step)
{
    long depid = 0, deps = 0, hasdep = 0;
    TRY(optional_number(reader, "depid", -1, MOST_BLOCKS - 1, &depid));
    TRY(optional_number(reader, "deps", -1, MOST_STEPS, &deps));
    TRY(optional_number(reader, "hasdep", 0, 1, &hasdep));
    if (depid >= 0 && deps < 0)
        return invalid(reader, "depid=\"%ld\" without deps: set deps to the step to wait for", depid);
    step->depends_block = (int32_t)depid;
    step->depends_step = depid >= 0 ? (uint32_t)deps : 0;
    step->awaited = hasdep == 1;
    return STATUS_OK;
}

static enum status read_step(struct reader *reader)
{
    struct msccl *msccl = reader->msccl;
    struct msccl_block *block = &msccl->block[msccl->blocks - 1];
    struct msccl_step step = {.line = reader->line};
    long s = 0;
    if (msccl->steps == MOST_STEPS)
        return invalid(reader, "more than %d steps", MOST_STEPS);
    TRY(check_known(reader, "s type srcbuf srcoff dstbuf dstoff cnt depid deps hasdep"));
    TRY(number(reader, "s", 0, MOST_STEPS, &s));
    if ((size_t)s != block->steps)
        return invalid(reader, "s=\"%ld\": steps are numbered 0, 1, 2, ...: expected %zu", s, block->steps);
    TRY(read_type(reader, &step.type));
    step.form = &forms[step.type];
    if (step.form->sends && block->send < 0)
        return invalid(reader, "type=\"%s\" in a tb with send=\"-1\": the step has no peer to send to",
                       step.form->name);
    if (step.form->receives && block->recv < 0)
        return invalid(reader, "type=\"%s\" in a tb with recv=\"-1\": the step has no peer to receive from",
                       step.form->name);
    TRY(read_operands(reader, &step));
    TRY(read_dependency(reader, &step));
    TRY(GROW_IN(&msccl->memory, msccl->step, msccl->step_capacity, msccl->steps + 1));
    msccl->step[msccl->steps++] = step;
    block->steps++;
    return STATUS_OK;
}

/* ---- thread blocks, GPUs and the algorithm ---- */

static enum status read_block(struct reader *reader)
{
    struct msccl *msccl = reader->msccl;
    struct msccl_gpu *gpu = reader->gpu;
    const int rank = (int)(gpu - msccl->gpu);
    long id = 0, send = 0, recv = 0, channel = 0;
    TRY(check_known(reader, "id send recv chan"));
    TRY(number(reader, "id", 0, MOST_BLOCKS - 1, &id));
    if ((size_t)id != gpu->blocks)
        return invalid(reader, "id=\"%ld\": tbs are numbered 0, 1, 2, ...: expected %zu", id, gpu->blocks);
    TRY(number(reader, "send", -1, msccl->workers - 1, &send));
    TRY(number(reader, "recv", -1, msccl->workers - 1, &recv));
    if (send == rank || recv == rank)
        return invalid(reader, "the peer of a tb is its own gpu %d", rank);
    TRY(number(reader, "chan", 0, msccl->channels - 1, &channel));
    for (size_t b = gpu->block; b < gpu->block + gpu->blocks; b++) {
        const struct msccl_block *other = &msccl->block[b];
        if (other->channel == channel && ((send >= 0 && other->send == send) || (recv >= 0 && other->recv == recv)))
            return invalid(reader, "tbs %zu and %ld use channel %ld with the same peer", b - gpu->block, id, channel);
    }
    TRY(GROW_IN(&msccl->memory, msccl->block, msccl->block_capacity, msccl->blocks + 1));
    msccl->block[msccl->blocks++] = (struct msccl_block){.line = reader->line,
                                                         .send = (int32_t)send,
                                                         .recv = (int32_t)recv,
                                                         .channel = (uint16_t)channel,
                                                         .step = msccl->steps};
    gpu->blocks++;
    return STATUS_OK;
}

static enum status check_dependencies(const struct msccl *msccl, const struct msccl_gpu *gpu)
{
    for (size_t b = 0; b < gpu->blocks; b++) {
        const struct msccl_block *block = &msccl->block[gpu->block + b];
        for (size_t s = 0; s < block->steps; s++) {
            const struct msccl_step *step = &msccl->step[block->step + s];
            if (step->depends_block < 0)
                continue;
            if ((size_t)step->depends_block >= gpu->blocks ||
                step->depends_step >= msccl->block[gpu->block + (size_t)step->depends_block].steps)
                return MSCCL_FAIL(msccl, step->line, "this step waits for tb %d step %u, which this gpu does not have",
                                  (int)step->depends_block, (unsigned)step->depends_step);
            if ((size_t)step->depends_block == b && step->depends_step >= s)
                return MSCCL_FAIL(msccl, step->line, "this step waits for itself or a later step of its own tb");
            const struct msccl_block *other = &msccl->block[gpu->block + (size_t)step->depends_block];
            if ((size_t)step->depends_block != b && !msccl->step[other->step + step->depends_step].awaited)
                return MSCCL_FAIL(msccl, step->line, "this step waits for tb %d step %u, which lacks hasdep=\"1\"",
                                  (int)step->depends_block, (unsigned)step->depends_step);
        }
    }
    return STATUS_OK;
}

static enum status read_gpu(struct reader *reader)
{
    struct msccl *msccl = reader->msccl;
    static const char *const names[MSCCL_BUFFERS] = {"i_chunks", "o_chunks", "s_chunks"};
    long id = 0, chunks = 0;
    TRY(check_known(reader, "id i_chunks o_chunks s_chunks"));
    TRY(number(reader, "id", 0, msccl->workers - 1, &id));
    struct msccl_gpu *gpu = reader->gpu = &msccl->gpu[id];
    if (gpu->line != 0)
        return invalid(reader, "gpu %ld is given twice (line %d)", id, gpu->line);
    *gpu = (struct msccl_gpu){.line = reader->line, .block = msccl->blocks};
    for (int b = 0; b < MSCCL_BUFFERS; b++) {
        TRY(optional_number(reader, names[b], 0, b == MSCCL_SCRATCH ? MSCCL_MOST_CHUNKS : (long)msccl->chunks,
                            &chunks));
        gpu->chunks[b] = (uint32_t)chunks;
    }
    if (msccl->in_place) {
        const uint32_t i = gpu->chunks[MSCCL_INPUT], o = gpu->chunks[MSCCL_OUTPUT];
        gpu->chunks[MSCCL_INPUT] = gpu->chunks[MSCCL_OUTPUT] = i > o ? i : o;
    }
    return STATUS_OK;
}

static enum status read_algo(struct reader *reader)
{
    struct msccl *msccl = reader->msccl;
    const char *coll = attribute(reader, "coll"), *name = attribute(reader, "name");
    long workers = 0, chunks = 0, channels = 0, in_place = 0;
    reader->algo_line = reader->line;
    if (coll == nullptr)
        return invalid(reader, "<algo> has no coll");
    if (strcmp(coll, "allreduce") != 0)
        return fail(STATUS_REFUSED, "%s:%d: coll=\"%.40s\": only allreduce is supported", msccl->file, reader->line,
                    coll);
    TRY(check_known(reader, "name proto nchannels nchunksperloop ngpus coll inplace outofplace minBytes maxBytes "
                            "maxcount nthreadblocks nthreads redop"));
    TRY(number(reader, "ngpus", 1, MSCCL_MOST_WORKERS, &workers));
    TRY(number(reader, "nchunksperloop", 1, MSCCL_MOST_CHUNKS, &chunks));
    TRY(number(reader, "nchannels", 1, MSCCL_MOST_CHANNELS, &channels));
    TRY(optional_number(reader, "inplace", 0, 1, &in_place));
    for (size_t i = 0; name != nullptr && name[i] != '\0' && i + 1 < sizeof msccl->name; i++)
        msccl->name[i] = name[i] > ' ' && name[i] <= '~' ? name[i] : '_';
    msccl->workers = (int)workers;
    msccl->chunks = (uint32_t)chunks;
    msccl->channels = (uint16_t)channels;
    msccl->in_place = in_place == 1;
    return NEW_IN(&msccl->memory, msccl->gpu, (size_t)workers);
}

/* ---- Expat's handlers ---- */

/* Expat may call handlers after it was stopped, so each handler checks reader->status. */
static void stop_on_error(struct reader *reader, enum status status)
{
    reader->status = status;
    if (status < 0)
        (void)XML_StopParser(reader->parser, XML_FALSE);
}

static int current_line(const struct reader *reader)
{
#if XML_MAJOR_VERSION > 2 || XML_MINOR_VERSION >= 9
    return (int)XML_GetCurrentLineNumber64(reader->parser);
#else
    return (int)XML_GetCurrentLineNumber(reader->parser);
#endif
}

static void on_start(void *context, const char *name, const char **attributes)
{
    static const char *const names[LEVELS] = {"algo", "gpu", "tb", "step"};
    static enum status (*const read_element[LEVELS])(struct reader *) = {read_algo, read_gpu, read_block, read_step};
    struct reader *reader = context;
    if (reader->status < 0)
        return;
    if (reader->depth == LEVELS) {
        stop_on_error(reader, invalid(reader, "<step> is not closed"));
        return;
    }
    reader->line = current_line(reader);
    reader->element = names[reader->depth];
    reader->attributes = attributes;
    if (strcmp(name, reader->element) != 0)
        stop_on_error(reader, invalid(reader, "expected <%s>, found <%.40s>", reader->element, name));
    else
        stop_on_error(reader, read_element[reader->depth++](reader));
}

static void on_end(void *context, const char *)
{
    struct reader *reader = context;
    if (reader->status >= 0 && --reader->depth == LEVEL_GPU)
        stop_on_error(reader, check_dependencies(reader->msccl, reader->gpu));
}

static void on_text(void *context, const char *text, int length)
{
    struct reader *reader = context;
    for (int i = 0; i < length && reader->status >= 0; i++)
        if (strchr(" \t\r\n", text[i]) == nullptr)
            stop_on_error(reader, MSCCL_FAIL(reader->msccl, current_line(reader), "text outside of tags"));
}

/* Refuse DTDs for safety: they can define entities that expand exponentially or read other files. */
static void on_doctype(void *context, const char *, const char *, const char *, int)
{
    struct reader *reader = context;
    stop_on_error(reader, MSCCL_FAIL(reader->msccl, current_line(reader), "<!DOCTYPE> is not allowed: remove it"));
}

static enum status read_document(struct reader *reader, const char *text, size_t length)
{
    const struct msccl *msccl = reader->msccl;
    XML_SetUserData(reader->parser, reader);
    XML_SetElementHandler(reader->parser, on_start, on_end);
    XML_SetCharacterDataHandler(reader->parser, on_text);
    XML_SetStartDoctypeDeclHandler(reader->parser, on_doctype);
    if (XML_Parse(reader->parser, text, (int)length, XML_TRUE) != XML_STATUS_OK && reader->status >= 0) {
        const enum XML_Error error = XML_GetErrorCode(reader->parser);
        if (error == XML_ERROR_NO_MEMORY)
            return fail(STATUS_NO_MEMORY, "%s: out of memory in the XML parser", msccl->file);
        return MSCCL_FAIL(msccl, current_line(reader), "invalid XML: %s",
                          error == XML_ERROR_NO_ELEMENTS ? "the file is empty or truncated" : XML_ErrorString(error));
    }
    TRY(reader->status);
    for (int g = 0; g < msccl->workers; g++)
        if (msccl->gpu[g].line == 0)
            return MSCCL_FAIL(msccl, reader->algo_line, "ngpus=\"%d\", but there is no gpu %d", msccl->workers, g);
    return STATUS_OK;
}

enum status msccl_parse(const char *text, size_t length, const char *file, struct msccl *msccl)
{
    *msccl = (struct msccl){.file = file};
    if (length > MSCCL_MOST_BYTES)
        return fail(STATUS_FORMAT, "%s has %zu bytes: the limit is %zu", file, length, MSCCL_MOST_BYTES);
    struct reader reader = {.parser = XML_ParserCreate(nullptr), .msccl = msccl};
    if (reader.parser == nullptr)
        return fail(STATUS_NO_MEMORY, "%s: out of memory in the XML parser", file);
    const enum status status = read_document(&reader, text, length);
    XML_ParserFree(reader.parser);
    if (status < 0)
        msccl_release(msccl);
    return status;
}

void msccl_release(struct msccl *msccl)
{
    region_release(&msccl->memory);
    *msccl = (struct msccl){.file = msccl->file};
}
