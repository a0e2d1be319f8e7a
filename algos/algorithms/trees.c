/* trees.c - runs a file of `chorale invent`: each chunk is summed along one tree, and broadcast along another.
 *
 *   chorale-trees 1
 *   size workers=3 chunks=2
 *   0 1 2                      one line per message: chunk, sender, receiver
 *
 * The first workers - 1 messages of a chunk are added by their receivers, and the others are copied. Each worker emits
 * its ops in the file's order. The reader accepts only a file that is an allreduce when its messages run one by one.
 * Such a file cannot deadlock, because its earliest unfinished message is the oldest op of both its workers. */
#include <string.h>

#include "algos/algorithms/common.h"
#include "base/lines.h"

enum { WORKERS_MOST = 1024, CHUNKS_MOST = 4096 };

struct message {
    uint32_t chunk;
    int from, to;
    bool adds, final;
};

struct trees {
    struct message *message;
    size_t *first; /* each round's first message, and then the number of messages */
    size_t messages, message_capacity, first_capacity;
};

/* The state of one chunk on one worker. */
struct copy {
    enum { INPUT, PARTIAL_SUM, SENT, SUM } holds;
    uint32_t received; /* the latest round that changed it, counted from 1 */
};

struct reader {
    struct lines lines;
    struct copy *copy; /* [chunk * workers + worker] */
    int *messages;     /* the number of messages read so far, for each chunk */
    uint32_t *sent_in; /* each worker's latest round with a send, counted from 1 */
};

static enum status read_head(struct lines *lines, struct shape *shape)
{
    struct field size[] = {{.key = "workers", .dimension = "", .min = 1, .max = WORKERS_MOST, .whole = true},
                           {.key = "chunks", .dimension = "", .min = 1, .max = CHUNKS_MOST, .whole = true}};
    if (lines_next(lines) != STATUS_OK || lines->count != 2 || strcmp(lines->word[0], "chorale-trees") != 0)
        return fail(STATUS_FORMAT, "%s does not begin with chorale-trees 1: use a file of chorale invent", lines->name);
    if (strcmp(lines->word[1], "1") != 0)
        return lines_fail(lines, "format %.20s is unknown: use the release of chorale that wrote it", lines->word[1]);
    if (lines_next(lines) != STATUS_OK || strcmp(lines->word[0], "size") != 0)
        return lines_fail(lines, "expected a line such as: size workers=8 chunks=56");
    TRY(lines_fields(lines, 1, size, 2));
    shape->chunks = (uint32_t)size[1].value;
    if ((int)size[0].value != shape->workers)
        return fail(STATUS_REFUSED, "%s is for %d workers, not for %d: run chorale invent -n %d", lines->name,
                    (int)size[0].value, shape->workers, shape->workers);
    return STATUS_OK;
}

static enum status parse_message(const struct lines *lines, const struct shape *shape, struct message *message)
{
    const long long limit[] = {shape->chunks, shape->workers, shape->workers};
    long long value[3] = {};
    bool valid = lines->count == 3;
    for (size_t i = 0; valid && i < 3; i++)
        valid = parse_int(lines->word[i], &value[i]) == STATUS_OK && value[i] >= 0 && value[i] < limit[i];
    *message = (struct message){.chunk = (uint32_t)value[0], .from = (int)value[1], .to = (int)value[2]};
    if (!valid || message->from == message->to)
        return lines_fail(lines, "expected a chunk below %lld, and two different ranks below %lld", limit[0], limit[1]);
    return STATUS_OK;
}

/* Check and store the current line. A worker sends once per round, and only data from earlier rounds. */
static enum status add_message(struct reader *reader, struct shape *shape)
{
    struct trees *trees = shape->state;
    struct message m;
    TRY(parse_message(&reader->lines, shape, &m));
    struct copy *copies = &reader->copy[(size_t)m.chunk * (size_t)shape->workers];
    struct copy *from = &copies[m.from], *to = &copies[m.to];
    m.adds = ++reader->messages[m.chunk] < shape->workers;
    m.final = reader->messages[m.chunk] == shape->workers - 1;
    if (m.adds ? from->holds == SENT || to->holds == SENT : from->holds != SUM || to->holds != SENT)
        return lines_fail(&reader->lines, "the sum of chunk %u would be wrong: %s: run chorale invent again",
                          (unsigned)m.chunk,
                          m.adds ? "one of these workers has already passed its part on"
                                 : "the sender lacks the sum, or the receiver has it");
    if (from->holds == PARTIAL_SUM)
        shape->traits &= ~(unsigned)TRAIT_WHOLE_INPUTS;
    if (reader->sent_in[m.from] == shape->rounds || from->received == shape->rounds)
        shape->rounds++;
    reader->sent_in[m.from] = shape->rounds;
    from->holds = m.adds ? SENT : SUM;
    *to = (struct copy){.holds = m.adds && !m.final ? PARTIAL_SUM : SUM, .received = shape->rounds};
    TRY(GROW_IN(&shape->memory, trees->message, trees->message_capacity, trees->messages + 1));
    TRY(GROW_IN(&shape->memory, trees->first, trees->first_capacity, (size_t)shape->rounds + 1));
    trees->message[trees->messages++] = m;
    trees->first[0] = 0;
    trees->first[shape->rounds] = trees->messages;
    return STATUS_OK;
}

static enum status read_messages(struct reader *reader, struct region *scratch, struct shape *shape)
{
    const size_t workers = (size_t)shape->workers, due = 2 * (workers - 1) * shape->chunks;
    struct trees *trees;
    enum status status;
    TRY(NEW_IN(&shape->memory, trees, 1));
    TRY(NEW_IN(scratch, reader->copy, workers * shape->chunks));
    TRY(NEW_IN(scratch, reader->messages, shape->chunks));
    TRY(NEW_IN(scratch, reader->sent_in, workers));
    shape->state = trees;
    shape->traits |= TRAIT_WHOLE_INPUTS;
    while ((status = lines_next(&reader->lines)) == STATUS_OK)
        TRY(add_message(reader, shape));
    if (status == STATUS_AGAIN && trees->messages != due)
        return lines_fail(&reader->lines,
                          "the file has only %zu of %zu messages: copy it again, or rerun chorale invent",
                          trees->messages, due);
    return status == STATUS_AGAIN ? STATUS_OK : status;
}

static enum status trees_shape(const struct shape_request *request, struct shape *shape)
{
    const struct attachment *file = nullptr;
    struct region scratch = {};
    char *text;
    TRY(shape_file(request, "file", &file));
    if (file == nullptr)
        return fail(STATUS_USAGE, "trees needs a file of chorale invent: trees:file=FILE");
    TRY(NEW_IN(&scratch, text, file->length + 1));
    lines_mend_ends(memcpy(text, file->text, file->length));
    struct reader reader = {.lines = {.name = file->path, .next = text}};
    enum status status = read_head(&reader.lines, shape);
    if (status >= 0)
        status = read_messages(&reader, &scratch, shape);
    region_release(&scratch);
    return status;
}

static enum status trees_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct trees *trees = shape->state;
    for (size_t i = trees->first[round]; i < trees->first[round + 1]; i++) {
        const struct message *m = &trees->message[i];
        if (m->from == rank)
            TRY(emit_send(sink, m->to, m->chunk, 1));
        else if (m->to == rank)
            TRY(m->adds ? emit_recv_reduce(sink, m->from, m->chunk, 1, m->final)
                        : emit_recv(sink, m->from, m->chunk, 1));
    }
    return STATUS_OK;
}

static const struct option options[] = {
    {.key = "file", .type = OPTION_FILE, .help = "the file that chorale invent wrote for this worker count"},
    {.key = nullptr},
};

const struct algorithm algorithm_trees = {
    .name = "trees",
    .aliases = "",
    .summary = "trees that chorale invent synthesized for heterogeneous links",
    .source = "tree packing, as in Blink and ForestColl",
    .traits = TRAIT_NEEDS_FILE | TRAIT_EQUAL_BITS,
    .options = options,
    .shape = trees_shape,
    .emit = trees_emit,
};
