/* The system as a simulated cluster sees it, preloaded in front of the C library: for Python and Rust alike, time is
 * virtual, randomness is seeded (Rust's hashers take their keys from here), and Unix sockets pass for TCP. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netinet/in.h>
#include <stdarg.h>
#include <stdint.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

uint64_t sim_random;
static int64_t now_ns = 1000000000000;

int clock_gettime(clockid_t clock, struct timespec *time) {
  if (clock != CLOCK_MONOTONIC && clock != CLOCK_REALTIME) return syscall(SYS_clock_gettime, clock, time);
  time->tv_sec = now_ns / 1000000000 + (clock == CLOCK_REALTIME ? 1800000000 : 0);
  time->tv_nsec = now_ns % 1000000000;
  return 0;
}

/* An event loop that would sleep finds that the time has passed. Each poll takes a microsecond. */
int epoll_wait(int descriptor, struct epoll_event *events, int events_max, int timeout_ms) {
  int count = epoll_pwait(descriptor, events, events_max, 0, NULL);
  now_ns += count == 0 && timeout_ms > 0 ? timeout_ms * 1000000LL : 1000;
  return count;
}

ssize_t getrandom(void *buffer, size_t size, unsigned flags) {
  for (size_t i = 0; i < size; i++) {
    sim_random = sim_random * 6364136223846793005u + 1442695040888963407u;
    ((uint8_t *)buffer)[i] = sim_random >> 56;
  }
  return size;
}

/* A Python that was built for an old C library, as conda's is, gets random bytes by a raw system call. */
long syscall(long number, ...) {
  static long (*real)(long, ...);
  long a[6];
  va_list arguments;
  va_start(arguments, number);
  for (int i = 0; i < 6; i++) a[i] = va_arg(arguments, long);
  va_end(arguments);
  if (number == SYS_getrandom) return getrandom((void *)a[0], a[1], a[2]);
  if (!real) real = dlsym(RTLD_NEXT, "syscall");
  return real(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}

static int as_tcp(long result, struct sockaddr *address, socklen_t *size) {
  if (result >= 0 && address && address->sa_family == AF_UNIX) {
    struct sockaddr_in tcp = {AF_INET, htons(9092), {htonl(INADDR_LOOPBACK)}};
    memcpy(address, &tcp, *size = sizeof tcp);
  }
  return result;
}

int accept4(int socket, __SOCKADDR_ARG address, socklen_t *size, int flags) {
  return as_tcp(syscall(SYS_accept4, socket, address.__sockaddr__, size, flags), address.__sockaddr__, size);
}

int getsockname(int socket, __SOCKADDR_ARG address, socklen_t *size) {
  return as_tcp(syscall(SYS_getsockname, socket, address.__sockaddr__, size), address.__sockaddr__, size);
}

int getpeername(int socket, __SOCKADDR_ARG address, socklen_t *size) {
  return as_tcp(syscall(SYS_getpeername, socket, address.__sockaddr__, size), address.__sockaddr__, size);
}

int setsockopt(int socket, int level, int name, const void *value, socklen_t size) {
  return level == IPPROTO_TCP ? 0 : syscall(SYS_setsockopt, socket, level, name, value, size);
}
