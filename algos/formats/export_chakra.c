/* export_chakra.c - writes the events of one worker as a Chakra execution trace: length-delimited protobuf messages. */
#include <math.h>
#include <string.h>

#include "algos/formats/export_internal.h"

enum wire { WIRE_VARINT = 0, WIRE_BYTES = 2 };
enum chakra_node { NODE_COMP = 4, NODE_COMM_SEND = 5, NODE_COMM_RECV = 6 };
enum chakra_value { VALUE_INT32 = 7, VALUE_INT64 = 9, VALUE_BOOL = 27 };

static void put_varint(struct text *text, uint64_t value)
{
    do {
        const char byte = (char)((value & 0x7f) | (value > 0x7f ? 0x80 : 0));
        text_add_bytes(text, &byte, 1);
        value >>= 7;
    } while (value > 0);
}

static void put_number(struct text *text, unsigned field, uint64_t value)
{
    put_varint(text, field << 3 | WIRE_VARINT);
    put_varint(text, value);
}

static void put_bytes(struct text *text, unsigned field, const char *bytes, size_t length)
{
    put_varint(text, field << 3 | WIRE_BYTES);
    put_varint(text, length);
    text_add_bytes(text, bytes, length);
}

/* AttributeProto{name = 1, value in the field of its type}, as field 10 of a Node. `part` is scratch. */
static void put_attribute(struct text *node, struct text *part, const char *name, enum chakra_value type,
                          uint64_t value)
{
    text_clear(part);
    put_bytes(part, 1, name, strlen(name));
    put_number(part, type, value);
    put_bytes(node, 10, text_string(part), part->length);
}

/* Node{id = 1, name = 2, type = 3, data_deps = 5 (packed), duration_micros = 7, attr = 10}. */
static void put_node(const struct exporter *x, int rank, size_t i, struct text *node, struct text *part)
{
    static const enum chakra_node types[] = {
        [EVENT_SEND] = NODE_COMM_SEND, [EVENT_RECV] = NODE_COMM_RECV, [EVENT_REDUCE] = NODE_COMP};
    static const char *const words[] = {[EVENT_SEND] = "send", [EVENT_RECV] = "recv", [EVENT_REDUCE] = "compute"};
    const struct event_list *worker = &x->graph.worker[rank];
    const struct graph_event *event = &worker->event[i];
    const bool sends = event->kind == EVENT_SEND;
    text_clear(part);
    text_addf(part, "%s round %u lane %u", words[event->kind], (unsigned)event->op.round, (unsigned)event->op.lane);
    put_number(node, 1, i + 1);
    put_bytes(node, 2, text_string(part), part->length);
    put_number(node, 3, types[event->kind]);
    text_clear(part);
    for (size_t k = 0; k < event->count; k++)
        put_varint(part, (uint64_t)worker->dependency[event->first_dependency + k] + 1);
    if (event->count > 0)
        put_bytes(node, 5, text_string(part), part->length);
    if (event->kind == EVENT_REDUCE)
        put_number(node, 7, (uint64_t)llround((double)export_bytes(x, event) * x->request.reduce_s_per_byte * 1e6));
    put_attribute(node, part, "is_cpu_op", VALUE_BOOL, 0);
    if (event->kind == EVENT_REDUCE) {
        put_attribute(node, part, "num_ops", VALUE_INT64, event->elements);
        return;
    }
    put_attribute(node, part, "comm_size", VALUE_INT64, export_bytes(x, event));
    put_attribute(node, part, "comm_src", VALUE_INT32, (uint64_t)(sends ? rank : event->op.peer));
    put_attribute(node, part, "comm_dst", VALUE_INT32, (uint64_t)(sends ? event->op.peer : rank));
    put_attribute(node, part, "comm_tag", VALUE_INT32, (uint64_t)export_tag(x, event));
}

enum status export_chakra(const struct exporter *x, int rank, struct text *text)
{
    struct text message = {}, part = {};
    put_bytes(&message, 1, "0.0.4", strlen("0.0.4")); /* GlobalMetadata{version = 1} */
    put_varint(text, message.length);
    text_add_bytes(text, text_string(&message), message.length);
    for (size_t i = 0; i < x->graph.worker[rank].events; i++) {
        text_clear(&message);
        put_node(x, rank, i, &message, &part);
        put_varint(text, message.length);
        text_add_bytes(text, text_string(&message), message.length);
    }
    const enum status status = text_check(part.failed ? &part : &message);
    text_release(&message);
    text_release(&part);
    return status;
}
