/* test_upgrade.c - a release's spec keeps its schedule. The expected numbers come from the releases' own code. */
#include <criterion/criterion.h>
#include <stdcountof.h>
#include <string.h>

#include "algos/spec_upgrade.h"
#include "tests/algos/support_fingerprint.h"

#define OK(call) cr_assert_eq(call, STATUS_OK, "%s", status_message())

/* fingerprint_of() of each spec, compiled against e98d41f and against 81d4c50. */
static const struct {
    const char *spec;
    uint32_t of_e98d41f, of_81d4c50;
} released[] = {
    {"naive", 1033016981U, 1033016981U},
    {"binomial", 3336171784U, 3336171784U},
    {"k_nomial", 3794274074U, 3794274074U},
    {"chain", 1669223309U, 1669223309U},
    {"binary_tree", 3384047759U, 3384047759U},
    {"double_binary_tree", 2335063504U, 2335063504U},
    {"dual_root", 25382632U, 25382632U},
    {"ring", 2080031793U, 2080031793U},
    {"multi_ring", 1460658106U, 1460658106U},
    {"bucket", 3181373834U, 3181373834U},
    {"pairwise", 2092280810U, 2092280810U},
    {"recursive_doubling", 3295438354U, 3295438354U},
    {"recursive_halving_doubling", 3900640515U, 3900640515U},
    {"circulant", 4201793312U, 4201793312U},
    {"one_shot", 3620361457U, 3620361457U},
    {"all_pairs", 3962427203U, 3962427203U},
    {"recursive_exchange", 1724574538U, 1724574538U},
    {"k_nomial_sra", 1633100923U, 1633100923U},
    {"bcube", 2205926147U, 2205926147U},
    {"binary_blocks", 2016691031U, 2016691031U},
    {"allgather_reduce", 1683706786U, 1683706786U},
    {"hierarchical", 607470926U, 607470926U},
    {"swing", 33706656U, 33706656U},
    {"swing_latency", 593051607U, 593051607U},
    {"bine", 3669363568U, 3669363568U},
    {"bine_latency", 1986634924U, 1986634924U},
    {"trivance", 1048285249U, 1048285249U},
    {"trivance_latency", 3219630500U, 3219630500U},
    {"pat", 3732707616U, 3732707616U},
    {"none", 3175763467U, 3175763467U},
    {"rhd:fold=split", 4084904834U, 4084904834U},
    {"sra:radix=3", 317459193U, 317459193U},
    {"multi-ring:rings=7", 1302425529U, 1302425529U},
    {"dbt:chunks=1", 2807994550U, 2807994550U},
    {"flat", 3900640515U, 3900640515U},
    {"chainermn_naive", 1033016981U, 1033016981U},
    {"chainermn-hierarchical", 1119142142U, 1119142142U},
    {"two_dimensional", 607470926U, 607470926U},
    {"non-cuda-aware", 1119142142U, 1119142142U},
    {"single-node", 2080031793U, 2080031793U},
    {"dummy", 3175763467U, 3175763467U},
    {"chainermn-hierarchical:inter=rhd", 618877128U, 618877128U},
    {"db:inner=[hier:intra=rhd,inter=dbt,group=2]", 3838917715U, 3838917715U},
    {"hier:intra=[multi-ring:rings=4],group=6", 1981362763U, 1981362763U},
    {"synchronous", 2080031793U, 2080031793U},
    {"double-buffered", 2080031793U, 2080031793U},
};

static void expect_fingerprint(enum spec_origin release, const char *stored, uint64_t expected)
{
    struct text upgraded = {};
    struct spec spec;
    uint64_t found;
    OK(spec_upgrade(release, stored, &upgraded));
    OK(spec_parse(text_string(&upgraded), &spec));
    OK(fingerprint_of(&spec, &found));
    cr_expect_eq(found, expected, "%s of release %d, as %s", stored, release, text_string(&upgraded));
    spec_release(&spec);
    text_release(&upgraded);
}

Test(upgrade, keeps_the_schedules_of_both_releases)
{
    for (size_t i = 0; i < countof(released); i++) {
        expect_fingerprint(SPEC_OF_E98D41F, released[i].spec, released[i].of_e98d41f);
        expect_fingerprint(SPEC_OF_81D4C50, released[i].spec, released[i].of_81d4c50);
    }
}

typedef enum status translation(enum spec_origin release, const char *spec, struct text *text);

static void expect_text(translation *translate, enum spec_origin release, const char *spec, const char *expected)
{
    struct text text = {};
    OK(translate(release, spec, &text));
    cr_expect_str_eq(text_string(&text), expected);
    text_release(&text);
}

Test(upgrade, can_be_undone_and_repeated)
{
    static const char *const cases[][2] = {
        {"ring", "ring"},
        {"mpi", "mpi"},
        {"gossip:graph=ring", "gossip:graph=ring"},
        {"diloco:inner=[quorum:count=3]", "diloco:inner=[quorum:count=3]"},
        {"recursive-halving-doubling:deterministic=1", "recursive-halving-doubling:deterministic=1,order=far"},
        {"auto:costs=a#b.csv#0123456789abcdef", "auto:costs=a#b.csv,release=81d4c50#0123456789abcdef"},
        {"local:inner=dual-root,period=3", "local:inner=[dual-root:numbering=heap],period=3"},
        {"synchronous:inner=[hierarchical:inter=double-binary-tree,intra=[multi-ring:rings=3]]",
         "synchronous:inner=[hierarchical:inter=[double-binary-tree:over=workers],intra=[multi-ring:over=workers,rings="
         "3]]"},
    };
    for (size_t i = 0; i < countof(cases); i++) {
        expect_text(spec_upgrade, SPEC_OF_81D4C50, cases[i][0], cases[i][1]);
        expect_text(spec_upgrade, SPEC_OF_81D4C50, cases[i][1], cases[i][1]);
        expect_text(spec_downgrade, SPEC_OF_81D4C50, cases[i][1], cases[i][0]);
    }
}

Test(upgrade, lets_the_first_release_gossip_between_workers)
{
    expect_text(spec_upgrade, SPEC_OF_E98D41F, "d-psgd", "gossip:graph=[one-peer-exponential:over=workers]");
    expect_text(spec_upgrade, SPEC_OF_E98D41F, "gossip:weights=metropolis,graph=ring",
                "gossip:graph=[ring:over=workers]");
    expect_text(spec_upgrade, SPEC_OF_E98D41F, "ring", "ring");
}

Test(upgrade, changes_only_auto_in_specs_of_0_5_0)
{
    static const char *const cases[][2] = {
        {"auto", "auto:release=0.5.0"},
        {"local:inner=[hierarchical:inter=auto]", "local:inner=[hierarchical:inter=[auto:release=0.5.0]]"},
        {"auto:release=0.3.0", "auto:release=0.3.0"},
        {"gossip", "gossip"},
    };
    for (size_t i = 0; i < countof(cases); i++) {
        expect_text(spec_upgrade, SPEC_OF_0_5_0, cases[i][0], cases[i][1]);
        expect_text(spec_downgrade, SPEC_OF_0_5_0, cases[i][1], cases[i][0]);
    }
}

Test(upgrade, states_the_open_options_of_0_8_0)
{
    static const char *const cases[][2] = {
        {"double-buffered", "double-buffered:predict=none"},
        {"double-buffered:predict=local", "double-buffered:predict=local"},
        {"gradient-tracking", "gradient-tracking:graph=one-peer-exponential"},
        {"gradient-tracking:graph=ring", "gradient-tracking:graph=ring"},
        {"diloco:inner=newest", "diloco:inner=newest,momentum=0.9"},
        {"diloco:inner=newest,momentum=0", "diloco:inner=newest,momentum=0"},
        {"diloco:inner=newest,update=delayed", "diloco:inner=newest,update=delayed"},
        {"diloco:late=2", "diloco:keep=0,late=2"},
        {"diloco:keep=0.5,late=2", "diloco:keep=0.5,late=2"},
        {"diloco", "diloco"},
        {"auto", "auto:release=0.8.0"},
    };
    for (size_t i = 0; i < countof(cases); i++) {
        expect_text(spec_upgrade, SPEC_OF_0_8_0, cases[i][0], cases[i][1]);
        expect_text(spec_downgrade, SPEC_OF_0_8_0, cases[i][1], cases[i][0]);
    }
    expect_text(spec_upgrade, SPEC_OF_0_8_0, "async-diloco", "diloco:inner=newest,momentum=0.9");
    expect_text(spec_upgrade, SPEC_OF_0_8_0, "tracking:over=workers",
                "gradient-tracking:graph=[one-peer-exponential:over=workers]");
}

Test(upgrade, changes_only_auto_in_specs_of_0_3_0)
{
    static const char *const cases[][2] = {
        {"auto", "auto:release=0.3.0"},
        {"local:inner=auto", "local:inner=[auto:release=0.3.0]"},
        {"auto:release=81d4c50", "auto:release=81d4c50"},
        {"recursive-halving-doubling", "recursive-halving-doubling"},
    };
    for (size_t i = 0; i < countof(cases); i++) {
        expect_text(spec_upgrade, SPEC_OF_0_3_0, cases[i][0], cases[i][1]);
        expect_text(spec_downgrade, SPEC_OF_0_3_0, cases[i][1], cases[i][0]);
    }
    expect_text(spec_upgrade, SPEC_OF_0_3_0, "chainermn-naive", "recursive-halving-doubling");
}

Test(upgrade, resumes_with_the_auto_of_today)
{
    expect_text(spec_resumed, SPEC_OF_E98D41F, "auto:overhead=9", "auto:overhead=9");
    expect_text(spec_resumed, SPEC_OF_0_8_0, "auto:latency=1.2,release=e98d41f", "auto");
    expect_text(spec_resumed, SPEC_OF_0_8_0, "auto:latency=1.2,release=0.5.0", "auto:latency=1.2");
    expect_text(spec_resumed, SPEC_OF_81D4C50, "local:inner=[hierarchical:inter=auto,intra=rhd]",
                "local:inner=[hierarchical:inter=auto,intra=[recursive-halving-doubling:order=far]]");
    expect_text(spec_resumed, SPEC_OF_0_8_0, "double-buffered:inner=auto", "double-buffered:inner=auto,predict=none");
}

Test(upgrade, keeps_options_that_are_set)
{
    expect_text(spec_upgrade, SPEC_OF_81D4C50, "rhd:order=near", "recursive-halving-doubling");
    expect_text(spec_upgrade, SPEC_OF_E98D41F, "auto:latency=0.5,bandwidth=13,reduce=0.012,overhead=9",
                "auto:overhead=9,release=e98d41f");
}

Test(upgrade, refuses_invalid_text_and_appends_nothing)
{
    static const char *const cases[] = {"",
                                        ":",
                                        "no-such",
                                        "rhd:",
                                        "rhd:order",
                                        "rhd:fold=split,fold=split",
                                        "db:inner=",
                                        "db:inner=[",
                                        "db:inner=[]",
                                        "db:inner=[rhd",
                                        "db:inner=rhd]",
                                        "gossip:graph=rhd",
                                        "#0123456789abcdef"};
    struct text deep = {}, text = {};
    for (size_t i = 0; i < countof(cases); i++)
        cr_expect_eq(spec_upgrade(SPEC_OF_E98D41F, cases[i], &text), STATUS_USAGE, "%s", cases[i]);
    for (int i = 0; i < 200; i++)
        text_add(&deep, i < 100 ? "hier:inter=[" : i == 100 ? "rhd]" : "]");
    cr_expect_eq(spec_upgrade(SPEC_OF_81D4C50, text_string(&deep), &text), STATUS_USAGE);
    cr_expect_eq(spec_downgrade(SPEC_OF_E98D41F, "ring", &text), STATUS_REFUSED);
    cr_expect_eq(text.length, 0);
    text_release(&deep);
}
