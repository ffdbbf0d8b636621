/*
 * An extension with a WAL resource manager of its own, for lakebase_testing/counters.py. Each page of a table is a counter, and a
 * record has only the amount that was added: a change that is lost, or replayed twice, shows in the sum. It has no function to mask
 * pages, so it would fail PostgreSQL's consistency check.
 */
#include "postgres.h"

#include "access/generic_xlog.h"
#include "access/relation.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "access/xloginsert.h"
#include "access/xlogutils.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "replication/decode.h"
#include "storage/bufmgr.h"
#include "utils/builtins.h"
#include "utils/rel.h"

PG_MODULE_MAGIC;

/* Kinds of records. ADD_IN_HOLE counts between pd_lower and pd_upper, too. START makes the page anew. */
#define ADD 0x00
#define ADD_IN_HOLE 0x10
#define START 0x20
#define NOTE 0x30
#define HOLE 4000

static int64 *
sum_of(Page page)
{
	return (int64 *) PageGetSpecialPointer(page);
}

static void
change(Page page, uint8 kind, int64 amount)
{
	if (kind == START || PageIsNew(page))
		PageInit(page, BLCKSZ, sizeof(int64));
	*sum_of(page) += amount;
	if (kind == ADD_IN_HOLE)
		*(int64 *) (page + HOLE) += amount;
}

static int64
amount_of(XLogReaderState *record)
{
	Size		length = 0;
	char	   *data = XLogRecGetBlockData(record, 0, &length);
	int64		amount;

	if (length != sizeof(amount))
		elog(ERROR, "the record lacks its amount");
	memcpy(&amount, data, sizeof(amount));
	return amount;
}

static void
append_note(const char *text, int length)
{
	FILE	   *file = fopen("notes", "a");

	if (file == NULL || fwrite(text, 1, length, file) != length || fclose(file) != 0)
		elog(ERROR, "cannot write a note: %m");
}

static void
counters_redo(XLogReaderState *record)
{
	uint8		kind = XLogRecGetInfo(record) & ~XLR_INFO_MASK;
	Buffer		buffer;

	if (kind == NOTE)
		return append_note(XLogRecGetData(record), XLogRecGetDataLen(record));
	if (kind == START)
		buffer = XLogInitBufferForRedo(record, 0);
	if (kind == START || XLogReadBufferForRedo(record, 0, &buffer) == BLK_NEEDS_REDO)
	{
		change(BufferGetPage(buffer), kind, amount_of(record));
		PageSetLSN(BufferGetPage(buffer), record->EndRecPtr);
		MarkBufferDirty(buffer);
	}
	UnlockReleaseBuffer(buffer);
	if (XLogRecHasBlockRef(record, 2))
	{
		XLogReadBufferForRedo(record, 2, &buffer);
		UnlockReleaseBuffer(buffer);
	}
}

static void
counters_decode(LogicalDecodingContext *context, XLogRecordBuffer *buffer)
{
	if (XLogRecHasBlockRef(buffer->record, 0))
		elog(NOTICE, "decoded %lld", (long long) amount_of(buffer->record));
}

static void
counters_describe(StringInfo text, XLogReaderState *record)
{
}

static const char *
counters_identify(uint8 info)
{
	return "COUNT";
}

static const RmgrData counters = {
	.rm_name = "counters",
	.rm_redo = counters_redo,
	.rm_desc = counters_describe,
	.rm_identify = counters_identify,
	.rm_decode = counters_decode,
};

void		_PG_init(void);

void
_PG_init(void)
{
	if (process_shared_preload_libraries_in_progress)
		RegisterCustomRmgr(RM_EXPERIMENTAL_ID, &counters);
}

/* Makes a new page before it registers it, and asks for no image. In PostgreSQL, full_page_writes adds one. */
static void
add_with_generic_wal(Relation table, Buffer buffer, int64 amount, bool is_early)
{
	GenericXLogState *state = GenericXLogStart(table);

	LockBuffer(buffer, BUFFER_LOCK_EXCLUSIVE);
	change(BufferGetPage(buffer), ADD, is_early ? amount : 0);
	if (is_early)
		MarkBufferDirty(buffer);
	change(GenericXLogRegisterBuffer(state, buffer, 0), ADD, is_early ? 0 : amount);
	GenericXLogFinish(state);
	UnlockReleaseBuffer(buffer);
}

PG_FUNCTION_INFO_V1(counter_add);

/* counter_add(table, block, amount, way): the block after the last one is created. */
Datum
counter_add(PG_FUNCTION_ARGS)
{
	Relation	table = relation_open(PG_GETARG_OID(0), RowExclusiveLock);
	BlockNumber block = PG_GETARG_INT32(1);
	int64		amount = PG_GETARG_INT64(2);
	char	   *way = text_to_cstring(PG_GETARG_TEXT_PP(3));
	bool		is_new = block == RelationGetNumberOfBlocks(table);
	Buffer		buffer = ReadBuffer(table, is_new ? P_NEW : block);
	Buffer		witness = strstr(way, "witness") && block > 0 ? ReadBuffer(table, 0) : InvalidBuffer;
	Page		page = BufferGetPage(buffer);
	PGAlignedBlock copy;
	uint16		place[] = {BLCKSZ - sizeof(int64), sizeof(int64)};
	RmgrId		manager = RM_EXPERIMENTAL_ID;
	bool		is_critical = strcmp(way, "careless_special") != 0;
	bool		has_hole = strcmp(way, "plain") != 0;
	uint8		kind = !has_hole ? ADD_IN_HOLE : is_new || strcmp(way, "will_init") == 0 ? START : ADD;
	uint8		flags = (has_hole ? REGBUF_STANDARD : 0) | (kind == START ? REGBUF_WILL_INIT : 0);

	/* With an id, the commit flushes the record. */
	GetCurrentTransactionId();
	if (strcmp(way, "never_logged") == 0 || (strcmp(way, "logged_once") == 0 && !is_new))
	{
		LockBuffer(buffer, BUFFER_LOCK_EXCLUSIVE);
		change(page, ADD_IN_HOLE, amount);
		MarkBufferDirty(buffer);
		LockBuffer(buffer, BUFFER_LOCK_UNLOCK);
		ReleaseBuffer(buffer);
		relation_close(table, NoLock);
		PG_RETURN_VOID();
	}
	if (strstr(way, "generic"))
	{
		add_with_generic_wal(table, buffer, amount, strcmp(way, "changed_before_generic") == 0);
		relation_close(table, NoLock);
		PG_RETURN_VOID();
	}
	if (strcmp(way, "builtin_witness") == 0)
		flags = REGBUF_STANDARD;
	if (strcmp(way, "no_image") == 0)
		flags |= REGBUF_NO_IMAGE;
	if (BufferIsValid(witness) && strcmp(way, "shared_witness") == 0)
		LockBuffer(witness, BUFFER_LOCK_SHARE);
	LockBuffer(buffer, BUFFER_LOCK_EXCLUSIVE);
	if (is_critical)
		START_CRIT_SECTION();
	change(page, kind, amount);
	MarkBufferDirty(buffer);
	XLogBeginInsert();
	if (strcmp(way, "by_number") == 0)
		XLogRegisterBlock(0, &table->rd_locator, MAIN_FORKNUM, block, memcpy(copy.data, page, BLCKSZ), flags);
	else
		XLogRegisterBuffer(0, buffer, flags);
	if (strcmp(way, "builtin_witness") == 0)
	{
		/* A generic record that is assembled by hand: place, length and bytes of the sum. */
		XLogRegisterBufData(0, (char *) place, sizeof(place));
		amount = *sum_of(page);
		manager = RM_GENERIC_ID;
		kind = 0;
	}
	XLogRegisterBufData(0, (char *) &amount, sizeof(amount));
	if (BufferIsValid(witness))
		XLogRegisterBuffer(2, witness, REGBUF_STANDARD | REGBUF_NO_IMAGE | REGBUF_NO_CHANGE);
	PageSetLSN(page, XLogInsert(manager, kind | (strstr(way, "special") ? XLR_SPECIAL_REL_UPDATE : 0)));
	if (strcmp(way, "changed_late") == 0)
		change(page, ADD, 1);
	if (is_critical)
		END_CRIT_SECTION();
	UnlockReleaseBuffer(buffer);
	if (BufferIsValid(witness) && strcmp(way, "shared_witness") == 0)
		LockBuffer(witness, BUFFER_LOCK_UNLOCK);
	if (BufferIsValid(witness))
		ReleaseBuffer(witness);
	relation_close(table, NoLock);
	PG_RETURN_VOID();
}

PG_FUNCTION_INFO_V1(counter_page);

/* counter_page(table, block): its bytes after the LSN and the checksum. */
Datum
counter_page(PG_FUNCTION_ARGS)
{
	Relation	table = relation_open(PG_GETARG_OID(0), AccessShareLock);
	Buffer		buffer = ReadBuffer(table, PG_GETARG_INT32(1));
	int			skipped = offsetof(PageHeaderData, pd_flags);
	text	   *bytes;

	LockBuffer(buffer, BUFFER_LOCK_SHARE);
	bytes = cstring_to_text_with_len(BufferGetPage(buffer) + skipped, BLCKSZ - skipped);
	UnlockReleaseBuffer(buffer);
	relation_close(table, NoLock);
	PG_RETURN_POINTER(bytes);
}

PG_FUNCTION_INFO_V1(scribble);

/* scribble(table, block): spoils a page for 0.3 s under its lock, and then puts it right. */
Datum
scribble(PG_FUNCTION_ARGS)
{
	Relation	table = relation_open(PG_GETARG_OID(0), AccessShareLock);
	Buffer		buffer = ReadBuffer(table, PG_GETARG_INT32(1));

	LockBuffer(buffer, BUFFER_LOCK_EXCLUSIVE);
	*sum_of(BufferGetPage(buffer)) += 1;
	pgstat_report_appname("has scribbled");
	pg_usleep(300000);
	*sum_of(BufferGetPage(buffer)) -= 1;
	UnlockReleaseBuffer(buffer);
	relation_close(table, NoLock);
	PG_RETURN_VOID();
}

PG_FUNCTION_INFO_V1(write_note);

/* write_note(text): a record without blocks, about a file of the extension's own. */
Datum
write_note(PG_FUNCTION_ARGS)
{
	char	   *note = text_to_cstring(PG_GETARG_TEXT_PP(0));

	XLogBeginInsert();
	XLogRegisterData(note, strlen(note));
	XLogFlush(XLogInsert(RM_EXPERIMENTAL_ID, NOTE));
	append_note(note, strlen(note));
	PG_RETURN_VOID();
}

PG_FUNCTION_INFO_V1(write_without_page);

/* write_without_page(table, is_special, is_critical): a record that changes the table and has no page of it. */
Datum
write_without_page(PG_FUNCTION_ARGS)
{
	Relation	table = relation_open(PG_GETARG_OID(0), AccessExclusiveLock);

	if (PG_GETARG_BOOL(2))
		START_CRIT_SECTION();
	XLogBeginInsert();
	if (!PG_GETARG_BOOL(1))
		XLogRegisterBlock(0, &table->rd_locator, MAIN_FORKNUM, 0, NULL, REGBUF_WILL_INIT);
	XLogFlush(XLogInsert(RM_EXPERIMENTAL_ID, START | (PG_GETARG_BOOL(1) ? XLR_SPECIAL_REL_UPDATE : 0)));
	if (PG_GETARG_BOOL(2))
		END_CRIT_SECTION();
	relation_close(table, NoLock);
	PG_RETURN_VOID();
}
