/*
 * Preloaded into the PgBouncer of a pod: lets the proxy replace PgBouncer's connection to the proxy by one to PostgreSQL.
 *
 * Knows nothing about routes or about PostgreSQL's protocol, and never waits. If a step fails, the connection stays as it is, and
 * the proxy copies its bytes. The proxy's side is `proxy/pgbouncer_handover.py`; the messages are in docs/formats/handover.md.
 * PgBouncer has one thread that uses sockets.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <netinet/in.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <unistd.h>

/* Linux's default `fs.nr_open`. Connections with higher descriptors are not handed over. */
static constexpr int DESCRIPTORS_MAX = 1 << 20;

/*
 * For each connection to the proxy, a second descriptor that is closed with it; 0 for none. Before the handover it is the mailbox.
 * Afterwards it is the connection to the proxy, whose end tells the proxy to close its own descriptor of the server's socket.
 */
static int companions[DESCRIPTORS_MAX];

static int open_mailbox(int descriptor, const struct sockaddr_in *proxy);
static int receive_descriptor(int mailbox);

static int companion_of(int descriptor)
{
    return descriptor >= 0 && descriptor < DESCRIPTORS_MAX ? companions[descriptor] : 0;
}

/* Connects, and opens a mailbox if the peer is the proxy. */
int connect(int descriptor, __CONST_SOCKADDR_ARG any, socklen_t length)
{
    const struct sockaddr_in *peer = any.__sockaddr_in__;
    int result = syscall(SYS_connect, descriptor, peer, length), error = errno;

    if ((result == 0 || error == EINPROGRESS) && length >= sizeof *peer && peer->sin_family == AF_INET &&
        peer->sin_addr.s_addr == htonl(INADDR_LOOPBACK) && descriptor < DESCRIPTORS_MAX && !companion_of(descriptor))
        companions[descriptor] = open_mailbox(descriptor, peer);
    errno = error;
    return result;
}

/*
 * Puts the server's socket in the place of the connection to the proxy, if one is in the mailbox.
 *
 * PgBouncer calls this function when the server has agreed to TLS (`sbuf_tls_connect`). It has just taken the descriptor out of
 * its epoll set, and nothing is buffered or on its way in either direction.
 */
int SSL_set_rfd(void *session, int descriptor)
{
    static int (*original)(void *, int);
    int mailbox = companion_of(descriptor), server = mailbox ? receive_descriptor(mailbox) : -1;

    if (server >= 0) {
        if (dup2(descriptor, mailbox) >= 0)
            dup2(server, descriptor);
        close(server);
    }
    if (!original)
        original = dlsym(RTLD_NEXT, "SSL_set_rfd");
    return original(session, descriptor);
}

/* Closes a descriptor and its companion. */
int close(int descriptor)
{
    if (companion_of(descriptor)) {
        syscall(SYS_close, companions[descriptor]);
        companions[descriptor] = 0;
    }
    return syscall(SYS_close, descriptor);
}

/* Returns a socket that only the proxy at this address can send to; 0 if there is no such proxy, or no free descriptor. */
static int open_mailbox(int descriptor, const struct sockaddr_in *proxy)
{
    struct sockaddr_in own;
    socklen_t own_bytes = sizeof own;
    struct sockaddr_un name = {.sun_family = AF_UNIX};
    /* The name is abstract: it begins with a zero byte, and has none at its end. */
    char *text = name.sun_path + 1;
    const size_t before_text = offsetof(struct sockaddr_un, sun_path) + 1;

    if (getsockname(descriptor, (struct sockaddr *)&own, &own_bytes) < 0)
        return 0;
    int mailbox = socket(AF_UNIX, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (mailbox < 0)
        return 0;
    int proxy_bytes = sprintf(text, "lakebase/door/%d", ntohs(proxy->sin_port));
    int port_bytes = sprintf(text + proxy_bytes, "/%d", ntohs(own.sin_port));
    if (mailbox > 0 && syscall(SYS_connect, mailbox, &name, before_text + proxy_bytes) == 0 &&
        bind(mailbox, (struct sockaddr *)&name, before_text + proxy_bytes + port_bytes) == 0)
        return mailbox;
    close(mailbox);
    return 0;
}

/* Returns the descriptor that waits in a mailbox; -1 if there is none. */
static int receive_descriptor(int mailbox)
{
    char byte;
    alignas(struct cmsghdr) char control[CMSG_LEN(sizeof(int))];
    struct iovec data = {.iov_base = &byte, .iov_len = 1};
    struct msghdr message = {.msg_iov = &data, .msg_iovlen = 1, .msg_control = control, .msg_controllen = sizeof control};
    int received = -1;

    struct cmsghdr *header = recvmsg(mailbox, &message, MSG_DONTWAIT) > 0 ? CMSG_FIRSTHDR(&message) : nullptr;
    if (header && header->cmsg_level == SOL_SOCKET && header->cmsg_type == SCM_RIGHTS)
        memcpy(&received, CMSG_DATA(header), sizeof received);
    return received;
}
