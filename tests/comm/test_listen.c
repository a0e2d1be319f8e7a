/* test_listen.c - address_listen() when the kernel refuses listen(), as it can if two processes want one port. */
#define _GNU_SOURCE /* syscall */
#include <criterion/criterion.h>

#include <errno.h>
#include <limits.h>
#include <netinet/in.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "comm/control/address.h"

static int refusals; /* So many further calls of listen() fail. */

int listen(int fd, int n)
{
    if (refusals == 0)
        return (int)syscall(SYS_listen, fd, n);
    refusals--;
    errno = EADDRINUSE;
    return -1;
}

static int listen_on_loopback(int *fd)
{
    struct sockaddr_in loopback = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    const struct addrinfo address = {
        .ai_family = AF_INET, .ai_addr = (struct sockaddr *)&loopback, .ai_addrlen = sizeof loopback};
    return address_listen(&address, fd);
}

TestSuite(listening, .timeout = 120);

Test(listening, gets_a_port_that_the_rival_has_lost_too)
{
    int fd = -1, listens = 0;
    socklen_t length = sizeof listens;
    refusals = 3;
    cr_assert_eq(listen_on_loopback(&fd), 0);
    cr_expect_eq(refusals, 0);
    cr_assert_eq(getsockopt(fd, SOL_SOCKET, SO_ACCEPTCONN, &listens, &length), 0);
    cr_expect_eq(listens, 1);
    close(fd);
}

Test(listening, gives_up_if_the_refusals_last)
{
    int fd = -1;
    refusals = INT_MAX;
    cr_expect_eq(listen_on_loopback(&fd), EADDRINUSE);
    cr_expect_eq(fd, -1);
}
