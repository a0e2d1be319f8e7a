/* wire_fields.h - little-endian fields of the matchmaker's messages. Each function advances *at. */
#ifndef CHORALE_COMM_LIVE_WIRE_FIELDS_H
#define CHORALE_COMM_LIVE_WIRE_FIELDS_H

#include <string.h>

#include "algos/plan/meetings.h"
#include "comm/control/control.h"

enum { MEMBER_BYTES = 2, MEMBER_RANK = 0x3fff, MEMBER_VISITED = 0x4000, MEMBER_BEHIND = 0x8000 };
static_assert(CONTROL_WORKERS - 1 <= MEMBER_RANK, "a member has room for every rank");

static inline void put_u16(unsigned char **at, unsigned value)
{
    *(*at)++ = (unsigned char)value;
    *(*at)++ = (unsigned char)(value >> 8);
}

static inline void put_u32(unsigned char **at, uint32_t value)
{
    control_put_u32(*at, value);
    *at += sizeof value;
}

static inline void put_u64(unsigned char **at, uint64_t value)
{
    control_put_u64(*at, value);
    *at += sizeof value;
}

static inline void put_f64(unsigned char **at, double value)
{
    uint64_t bits;
    memcpy(&bits, &value, sizeof bits);
    put_u64(at, bits);
}

static inline int get_u16(const unsigned char **at)
{
    *at += 2;
    return (*at)[-2] | (*at)[-1] << 8;
}

static inline uint32_t get_u32(const unsigned char **at)
{
    *at += sizeof(uint32_t);
    return control_get_u32(*at - sizeof(uint32_t));
}

static inline uint64_t get_u64(const unsigned char **at)
{
    *at += sizeof(uint64_t);
    return control_get_u64(*at - sizeof(uint64_t));
}

static inline double get_f64(const unsigned char **at)
{
    const uint64_t bits = get_u64(at);
    double value;
    memcpy(&value, &bits, sizeof value);
    return value;
}

static inline void put_members(const struct meetings_entry *entry, struct text *bytes)
{
    for (int i = 0; i < entry->members; i++) {
        const struct meeting_member *member = &entry->member[i];
        const unsigned flags = (member->visited ? MEMBER_VISITED : 0U) | (member->behind ? MEMBER_BEHIND : 0U);
        unsigned char word[MEMBER_BYTES], *at = word;
        put_u16(&at, (unsigned)member->rank | flags);
        text_add_bytes(bytes, (const char *)word, sizeof word);
    }
}

static inline struct meeting_member get_member(const unsigned char **at)
{
    const int word = get_u16(at);
    return (struct meeting_member){
        .rank = word & MEMBER_RANK, .visited = (word & MEMBER_VISITED) != 0, .behind = (word & MEMBER_BEHIND) != 0};
}

#endif
