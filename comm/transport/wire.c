/* wire.c - encoding of headers and tags. Headers are little-endian on every machine. */
#include "comm/transport/wire.h"

static void store_le(unsigned char *to, uint64_t value, int bytes)
{
    for (int i = 0; i < bytes; i++)
        to[i] = (unsigned char)(value >> (8 * i));
}

static uint64_t load_le(const unsigned char *from, int bytes)
{
    uint64_t value = 0;
    for (int i = 0; i < bytes; i++)
        value |= (uint64_t)from[i] << (8 * i);
    return value;
}

void wire_encode(const struct wire_header *header, unsigned char bytes[WIRE_HEADER_BYTES])
{
    store_le(bytes, header->class, 1);
    store_le(bytes + 1, header->team, 1);
    store_le(bytes + 2, header->lane, 2);
    store_le(bytes + 4, header->bytes, 4);
    store_le(bytes + 8, header->epoch, 4);
    store_le(bytes + 12, header->source, 2);
    store_le(bytes + 14, 0, 2);
    store_le(bytes + 16, header->sequence, 8);
    store_le(bytes + 24, header->hash, 8);
}

enum status wire_decode(const unsigned char *bytes, size_t total, struct wire_header *header)
{
    if (total < WIRE_HEADER_BYTES)
        return fail(STATUS_FORMAT, "wire: a message of %zu bytes is shorter than its header", total);
    *header = (struct wire_header){.class = (uint8_t)load_le(bytes, 1),
                                   .team = (uint8_t)load_le(bytes + 1, 1),
                                   .lane = (uint16_t)load_le(bytes + 2, 2),
                                   .bytes = (uint32_t)load_le(bytes + 4, 4),
                                   .epoch = (uint32_t)load_le(bytes + 8, 4),
                                   .source = (uint16_t)load_le(bytes + 12, 2),
                                   .sequence = load_le(bytes + 16, 8),
                                   .hash = load_le(bytes + 24, 8)};
    if (header->class < WIRE_EAGER || header->class >= WIRE_CLASSES)
        return fail(STATUS_FORMAT, "wire: a message of unknown class %d", (int)header->class);
    if (header->bytes > total - WIRE_HEADER_BYTES)
        return fail(STATUS_FORMAT, "wire: the header announces %u bytes of payload, but %zu arrived",
                    (unsigned)header->bytes, total - WIRE_HEADER_BYTES);
    return STATUS_OK;
}

constexpr int TAG_BYTES = 6;

void wire_encode_grant(struct wire_grant grant, unsigned char bytes[WIRE_GRANT_BYTES])
{
    store_le(bytes, grant.tag, TAG_BYTES);
    store_le(bytes + TAG_BYTES, grant.connections, WIRE_GRANT_BYTES - TAG_BYTES);
}

enum status wire_decode_grant(const void *payload, size_t bytes, struct wire_grant *grant)
{
    if (bytes != WIRE_GRANT_BYTES)
        return fail(STATUS_FORMAT, "wire: a clear-to-send message has %zu bytes instead of %d", bytes,
                    WIRE_GRANT_BYTES);
    grant->tag = load_le(payload, TAG_BYTES);
    grant->connections = (unsigned)load_le((const unsigned char *)payload + TAG_BYTES, WIRE_GRANT_BYTES - TAG_BYTES);
    return STATUS_OK;
}
