/* Reads blocks again and again, with and without the library. The library takes this program for a PostgreSQL server, since it
 * exports the same symbols. Prints the least nanoseconds per read with the library, without it, and for a system call that reads
 * nothing. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <time.h>
#include <unistd.h>

bool enableFsync = true;
int wal_segment_size = 1 << 20;
int MyBackendType = 1;
int Mode = 2;
char *application_name = "";
unsigned GetAuthenticatedUserId(void) { return 10; }
int max_standby_streaming_delay = 30000;
int max_standby_archive_delay = 30000;
volatile uint32_t CritSectionCount = 0;
volatile sig_atomic_t ProcDiePending = 0;
volatile sig_atomic_t QueryCancelPending = 0;
volatile sig_atomic_t InterruptPending = 0;
volatile uint32_t InterruptHoldoffCount = 0;
volatile uint32_t QueryCancelHoldoffCount = 0;
uint64_t pgWalUsage[3];
uint64_t XactLastCommitEnd;
void *error_context_stack = NULL;
int errdetail_internal(const char *format, ...) { (void)format; return 0; }
void PostmasterMain(void) {}
int XLOGbuffers, CommitDelay;
bool LWLockHeldByMe(void *lock) { (void)lock; return false; }
uint64_t GetXLogWriteRecPtr(void) { return 0; }
volatile sig_atomic_t ShutdownRequestPending = 0;
void RequestCheckpoint(int flags) { (void)flags; }
void proc_exit(int code) { _exit(code); }
const char *GetBackendTypeDesc(int kind) { return kind == 10 ? "checkpointer" : kind == 11 ? "startup" : "walreceiver"; }
bool RecoveryInProgress(void) { return false; }
uint64_t GetXLogInsertRecPtr(void) { return 0x1000000; }
uint64_t GetCurrentReplayRecPtr(void *timeline) { (void)timeline; return 0; }
uint64_t GetXLogReplayRecPtr(void *timeline) { (void)timeline; return 0; }
uint32_t GetOldestActiveTransactionId(void) { return 1000; }
uint64_t ReadNextFullTransactionId(void) { return 1000; }
int TransactionIdGetStatus(uint32_t xid, uint64_t *lsn) { (void)xid; *lsn = 0; return 1; }
size_t BTreeShmemSize(void) { return 64; }
void *ShmemInitStruct(const char *name, size_t size, bool *found)
{
    static int vacuums[16];
    (void)name;
    (void)size;
    *found = true;
    return vacuums;
}
/* For logical slots. They are only looked up: this program has no slot. */
void *MyReplicationSlot, *MyWalSnd, *my_wait_event_info, *MainLWLockArray;
char XLogBeginInsert, XLogRegisterData, XLogSetRecordFlags, XLogInsert, XLogFlush, LWLockAcquire, LWLockRelease;
char StartupReplicationSlots, XLOGShmemSize, XLogSetReplicationSlotMinimumLSN, XLogGetLastRemovedSegno;
/* For sequences, likewise. */
char XLogRegisterBlock;

typedef ssize_t (*pread_function)(int, void *, size_t, off_t);

/* A round is shorter than a time slice: with many rounds, some are not interrupted. */
enum { CALLS = 500, ROUNDS = 2000, BLOCKS = 16 };

static double round_ns(pread_function function, int fd, size_t length)
{
    static char buffer[8192];
    struct timespec start, end;
    clock_gettime(CLOCK_MONOTONIC, &start);
    for (int call = 0; call < CALLS; call++)
        if (function(fd, buffer, length, (off_t)(call % BLOCKS) * 8192) != (ssize_t)length)
            return -1;
    clock_gettime(CLOCK_MONOTONIC, &end);
    return ((end.tv_sec - start.tv_sec) * 1e9 + (end.tv_nsec - start.tv_nsec)) / CALLS;
}

int main(int count, char **arguments)
{
    pread_function plain = (pread_function)dlsym(dlopen("libc.so.6", RTLD_NOW), "pread");
    double best[3] = {1e9, 1e9, 1e9};
    if (count != 2 || chdir(arguments[1]) != 0 || plain == NULL || plain == pread)
        return 1;
    int fd = open("base/1/2", O_RDWR);
    for (int round = 0; round < ROUNDS; round++) {
        double ns[3] = {round_ns(pread, fd, 8192), round_ns(plain, fd, 8192), round_ns(plain, fd, 0)};
        for (int which = 0; which < 3; which++) {
            if (ns[which] < 0)
                return 2;
            if (ns[which] < best[which])
                best[which] = ns[which];
        }
    }
    printf("%.1f %.1f %.1f\n", best[0], best[1], best[2]);
    return 0;
}
