/*
 * A library for LD_PRELOAD that keeps a server on the loopback interface.
 *
 * A socket that would listen on all IPv4 addresses listens on $LOOPBACK_ADDRESS instead, so several servers with one fixed port
 * can run on one machine. The call fails if that is not in 127.0.0.0/8, and for a socket that would listen on all IPv6 addresses.
 */
#include <arpa/inet.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

static int refuse(void) {
    errno = EADDRNOTAVAIL;
    return -1;
}

int bind(int descriptor, const struct sockaddr *wanted, socklen_t length) {
    struct sockaddr_in narrowed;
    if (length >= sizeof(struct sockaddr_in6) && wanted->sa_family == AF_INET6 &&
        IN6_IS_ADDR_UNSPECIFIED(&((const struct sockaddr_in6 *)wanted)->sin6_addr))
        return refuse();
    if (length < sizeof narrowed || wanted->sa_family != AF_INET)
        return syscall(SYS_bind, descriptor, wanted, length);
    memcpy(&narrowed, wanted, sizeof narrowed);
    if (narrowed.sin_addr.s_addr == htonl(INADDR_ANY)) {
        const char *address = getenv("LOOPBACK_ADDRESS");
        if (!address || inet_pton(AF_INET, address, &narrowed.sin_addr) != 1 ||
            ntohl(narrowed.sin_addr.s_addr) >> 24 != IN_LOOPBACKNET)
            return refuse();
    }
    return syscall(SYS_bind, descriptor, &narrowed, sizeof narrowed);
}
