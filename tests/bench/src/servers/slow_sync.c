/*
 * Runs the program SLOW_SYNC_PROGRAM with this process's id and arguments, and delays each of its
 * fsync and fdatasync calls. It uses seccomp_unotify(2), because Go programs such as etcd bypass a
 * preloaded library. It needs Linux 5.19, and no privileges.
 *
 * The file SLOW_SYNC_CONTROL has the delay in microseconds, as a native 64-bit integer. A change
 * also applies to the calls that are waiting.
 */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* A thread waits in at most one call, and no server has this many threads. */
#define WAITING_MAX 16384
#define CONTROL_POLL_INTERVAL_MICROS 50000

static int64_t now_micros(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

/* Queues the intercepted calls, and lets each continue after the delay. */
[[noreturn]] static void supervise(int listener, const volatile int64_t *delay_micros)
{
    static struct { uint64_t id; int64_t started_at; } calls[WAITING_MAX];
    for (size_t head = 0, tail = 0;;) {
        int64_t wait = CONTROL_POLL_INTERVAL_MICROS;
        for (; head != tail; head = (head + 1) % WAITING_MAX) {
            int64_t left = calls[head].started_at + *delay_micros - now_micros();
            if (left > 0) {
                wait = left < wait ? left : wait;
                break;
            }
            struct seccomp_notif_resp response = {
                .id = calls[head].id,
                .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE,
            };
            ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &response);
        }
        struct pollfd readable = {.fd = listener, .events = POLLIN};
        struct seccomp_notif call = {0};
        if (ppoll(&readable, 1, &(struct timespec){.tv_nsec = wait * 1000}, nullptr) > 0
            && ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call) == 0) {
            calls[tail].id = call.id;
            calls[tail].started_at = now_micros();
            tail = (tail + 1) % WAITING_MAX;
        }
    }
}

static int intercept_syncs(void)
{
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    /* Without the second flag, each signal of Go's scheduler would restart the delay. */
    int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    int listener = (int)syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
    if (listener < 0)
        err(1, "cannot install the seccomp filter, which needs Linux 5.19");
    return listener;
}

int main(int argc, char **argv)
{
    const char *program = getenv("SLOW_SYNC_PROGRAM"), *control = getenv("SLOW_SYNC_CONTROL");
    if (argc < 1 || program == nullptr || control == nullptr)
        errx(2, "set SLOW_SYNC_PROGRAM and SLOW_SYNC_CONTROL");
    int fd = open(control, O_RDONLY | O_CLOEXEC);
    int64_t *delay_micros = mmap(nullptr, sizeof *delay_micros, PROT_READ, MAP_SHARED, fd, 0);
    if (delay_micros == MAP_FAILED)
        err(1, "cannot map %s", control);
    int listener = intercept_syncs();
    pid_t server = getpid(), supervisor = fork();
    if (supervisor < 0)
        err(1, "cannot fork");
    if (supervisor == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        if (getppid() != server)
            return 0;
        supervise(listener, delay_micros);
    }
    execv(program, argv);
    err(1, "cannot run %s", program);
}
