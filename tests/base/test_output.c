/* test_output.c - which files a command may replace. */
#include <unistd.h>

#include "base/file.h"
#include "base/output.h"
#include "tests/base/expect.h"
#include "tests/base/folder.h"

TestSuite(output, .init = enter_folder, .fini = leave_folder);

Test(output, accepts_what_holds_nothing)
{
    EXPECT_OK(file_write_atomic("empty", "", 0));
    EXPECT_OK(output_check_new("--out", "missing"));
    EXPECT_OK(output_check_new("--out", "empty"));
    EXPECT_OK(output_check_new("--out", "/dev/null"));
}

Test(output, refuses_a_file_with_data_also_behind_a_link)
{
    EXPECT_OK(file_write_atomic("model", "x", 1));
    cr_assert_eq(symlink("model", "link"), 0);
    EXPECT_FAIL(STATUS_REFUSED, "--save: model exists", output_check_new("--save", "model"));
    EXPECT_FAIL(STATUS_REFUSED, "--save: link exists", output_check_new("--save", "link"));
}

Test(output, replaces_only_a_file_with_its_mark)
{
    EXPECT_OK(file_write_atomic("ours", "# by a tool\n", 12));
    EXPECT_OK(file_write_atomic("theirs", "# by a user\n", 12));
    EXPECT_OK(output_check_own("--out", "ours", "by a tool"));
    EXPECT_FAIL(STATUS_REFUSED, "cannot recompute it", output_check_own("--out", "theirs", "by a tool"));
}

Test(output, refuses_a_path_that_cannot_be_written)
{
    EXPECT_FAIL(STATUS_IO, "--out", output_check_new("--out", "missing/file"));
    EXPECT_FAIL(STATUS_IO, "--out", output_check_own("--out", ".", "mark"));
}
