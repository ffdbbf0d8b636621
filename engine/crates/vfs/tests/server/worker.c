/* An extension with a background worker that writes the database's dirty pages and is terminated during the first write. It is
 * loaded behind the library, so that the library's call of pwrite leads here. */
#include "postgres.h"

#include <signal.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "access/xact.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "postmaster/bgworker.h"
#include "storage/bufmgr.h"

PG_MODULE_MAGIC;

ssize_t
pwrite(int fd, const void *buffer, size_t count, off_t offset)
{
	/* Let writes of WAL pass: they are made in critical sections. */
	if (AmBackgroundWorkerProcess() && CritSectionCount == 0)
		kill(getpid(), SIGTERM);
	return syscall(SYS_pwrite64, fd, buffer, count, offset);
}

PGDLLEXPORT void write_pages(Datum argument);

void
write_pages(Datum argument)
{
	BackgroundWorkerUnblockSignals();
	BackgroundWorkerInitializeConnection("postgres", NULL, 0);
	StartTransactionCommand();
	FlushDatabaseBuffers(MyDatabaseId);
	CommitTransactionCommand();
}

PG_FUNCTION_INFO_V1(write_by_worker);

/* Starts the worker from the library of this name and waits until it has ended. */
Datum
write_by_worker(PG_FUNCTION_ARGS)
{
	BackgroundWorker worker = {
		.bgw_name = "writer",
		.bgw_type = "writer",
		.bgw_flags = BGWORKER_SHMEM_ACCESS | BGWORKER_BACKEND_DATABASE_CONNECTION,
		.bgw_start_time = BgWorkerStart_RecoveryFinished,
		.bgw_restart_time = BGW_NEVER_RESTART,
		.bgw_function_name = "write_pages",
		.bgw_notify_pid = MyProcPid,
	};
	BackgroundWorkerHandle *handle;

	snprintf(worker.bgw_library_name, sizeof(worker.bgw_library_name), "%s", PG_GETARG_CSTRING(0));
	if (!RegisterDynamicBackgroundWorker(&worker, &handle))
		elog(ERROR, "no room for a worker");
	WaitForBackgroundWorkerShutdown(handle);
	PG_RETURN_VOID();
}
