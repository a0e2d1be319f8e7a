/* test_stored_order.c - the order of the workers that a resumed run takes from its checkpoint's header. */
#include "nn/train/files/stored_order.h"

#include <stdcountof.h>

#include "tests/base/expect.h"

#define ORDER(by_rank, node_of)                                                                                        \
    "{\"order\": {\"by_rank\": " by_rank ", \"node_of\": " node_of ", \"site_of\": [0,0,0]}}"

static const int in_blocks[] = {0, 0, 1}, in_turn[] = {0, 1, 0};

static enum status restore(const char *text, const int *node_of, struct layout *layout, bool *is_foreign)
{
    json_t *header = json_loads(text, 0, nullptr);
    cr_assert_not_null(header, "%s", text);
    EXPECT_OK(layout_parse("2+1", 0, layout));
    memcpy(layout->node_of, node_of, sizeof in_blocks);
    const enum status status = stored_order_restore(header, layout, is_foreign);
    json_decref(header);
    return status;
}

Test(stored_order, decides_over_the_present_nodes)
{
    static const struct {
        const char *header;
        const int *present, *due;
        bool by_rank, is_foreign;
    } cases[] = {{"{}", in_blocks, in_blocks, true, false},
                 {"{}", in_turn, in_turn, true, true},
                 {ORDER("true", "[0,1,0]"), in_turn, in_turn, true, true},
                 {ORDER("false", "[0,1,0]"), in_turn, in_turn, false, false},
                 {ORDER("false", "[0,1,0]"), in_blocks, in_turn, false, true},
                 {ORDER("false", "[0,0,1]"), in_turn, in_blocks, false, true},
                 {ORDER("false", "[0,1,2]"), in_turn, in_turn, false, false},
                 {ORDER("false", "[0,1]"), in_turn, in_turn, false, false}};
    for (size_t i = 0; i < countof(cases); i++) {
        struct layout layout;
        bool is_foreign;
        EXPECT_OK(restore(cases[i].header, cases[i].present, &layout, &is_foreign));
        cr_expect_arr_eq(layout.node_of, cases[i].due, sizeof in_blocks, "case %zu", i);
        cr_expect_eq(layout.keeps_rank_order, cases[i].by_rank, "case %zu", i);
        cr_expect_eq(is_foreign, cases[i].is_foreign, "case %zu", i);
        layout_release(&layout);
    }
}

Test(stored_order, refuses_a_damaged_field)
{
    static const char *const headers[] = {ORDER("0", "[0,1,0]"), ORDER("false", "[0,2,1]"), ORDER("false", "[0,-1,0]"),
                                          ORDER("false", "[0,null,0]")};
    for (size_t i = 0; i < countof(headers); i++) {
        struct layout layout;
        EXPECT_FAIL(STATUS_FORMAT, "is invalid", restore(headers[i], in_turn, &layout, &(bool){false}));
        layout_release(&layout);
    }
}
