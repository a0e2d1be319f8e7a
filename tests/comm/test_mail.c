/* test_mail.c - the order in which queued payloads reach the transport. */
#include "comm/collective/mail.h"
#include "tests/base/expect.h"
#include "tests/comm/support_loopback.h"

enum { SEGMENT = 4096, PAYLOADS = 6 };

static bool is_full = true;
static uint64_t sent[PAYLOADS];
static size_t sends;

static enum status note_send(struct transport *, int, uint64_t tag, const void *, size_t, struct transfer *)
{
    if (is_full)
        return STATUS_AGAIN;
    cr_assert_lt(sends, PAYLOADS);
    sent[sends++] = tag;
    return STATUS_OK;
}

static void expect_order(bool overtakes, const uint64_t *expected)
{
    struct task_owner older = {.epoch = UINT32_MAX, .connections = 1, .overtakes = overtakes};
    struct task_owner newer = {.epoch = 0, .connections = 1, .overtakes = overtakes}; /* The counter has wrapped. */
    struct task_owner foreign = {.team = 1, .epoch = 5, .connections = 1, .overtakes = overtakes};
    struct task_owner *const owner[PAYLOADS] = {&foreign, &newer, &older, &newer, &older, &foreign};
    struct transport *transport[2];
    bool moved = false;
    EXPECT_OK(loopback_open(2, LOOPBACK_IN_ORDER, 0, transport));
    struct transport_ops ops = *transport[0]->ops;
    ops.send = note_send;
    transport[0]->ops = &ops;
    struct mail mail = {.transport = transport[0]};
    EXPECT_OK(mail_open(&mail, SEGMENT));
    for (uint64_t k = 0; k < PAYLOADS; k++) {
        struct task *task;
        EXPECT_OK(task_take(&mail, TASK_SEND, &task));
        task->owner = owner[k];
        task->peer = 1;
        task->parcel.bytes = 1;
        task->grant = (struct wire_grant){.tag = k, .connections = 1};
        EXPECT_OK(task_submit(&mail, task));
    }
    is_full = false;
    EXPECT_OK(mail_post_sends(&mail, &moved));
    cr_expect_arr_eq(sent, expected, sizeof sent);
    mail_close(&mail);
    transport[1]->ops->close(transport[1]);
}

Test(mail, an_older_collective_overtakes_only_those_of_its_team)
{
    expect_order(true, (const uint64_t[]){0, 2, 4, 1, 3, 5});
}

Test(mail, other_collectives_keep_their_order)
{
    expect_order(false, (const uint64_t[]){0, 1, 2, 3, 4, 5});
}
