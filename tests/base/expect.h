/* expect.h - Criterion assertions for a status and its message. */
#ifndef CHORALE_TESTS_BASE_EXPECT_H
#define CHORALE_TESTS_BASE_EXPECT_H

#include <criterion/criterion.h>
#include <string.h>

#include "base/status.h"

#define EXPECT_OK(expression)                                                                                          \
    do {                                                                                                               \
        enum status expect_status = (expression);                                                                      \
        cr_expect(expect_status == STATUS_OK, "%s: %s: %s", #expression, status_name(expect_status),                   \
                  status_message());                                                                                   \
    } while (0)

/* The message must contain `fragment`; "" matches any message. */
#define EXPECT_FAIL(wanted, fragment, expression)                                                                      \
    do {                                                                                                               \
        status_clear();                                                                                                \
        enum status expect_status = (expression);                                                                      \
        cr_expect(expect_status == (wanted), "%s: %s instead of %s", #expression, status_name(expect_status),          \
                  status_name(wanted));                                                                                \
        cr_expect(strstr(status_message(), fragment) != nullptr, "%s: \"%s\" does not say \"%s\"", #expression,        \
                  status_message(), fragment);                                                                         \
        cr_expect(status_message()[0] != '\0', "%s: a failure without a message", #expression);                        \
    } while (0)

#endif
