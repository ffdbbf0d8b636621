/*
 * Makes a PostgreSQL write other WAL, as a minor release might: for test_minor_releases.py. It is loaded by LD_PRELOAD, and adds
 * one record to each INSERT of 100 rows or more into a table named t. The environment variable PLANTED says which:
 *
 *   kind      a kind of record that PostgreSQL 17 does not have
 *   block     a known kind, with a block of the visibility map
 *   flag      a known kind, with a new flag
 *   meaning   a record of a known shape, which changes the page in a new way
 */
#include "postgres.h"

#include "access/heapam_xlog.h"
#include "access/xloginsert.h"
#include "executor/executor.h"
#include "storage/bufmgr.h"
#include "utils/rel.h"

/* The programs that PostgreSQL starts get this library, too, and have none of its variables. */
#pragma weak ExecutorEnd_hook
#pragma weak BufferBlocks
#pragma weak LocalBufferBlockPointers

static void
plant(Relation table, const char *change)
{
	Buffer		buffer = ReadBuffer(table, 0);
	Page		page = BufferGetPage(buffer);
	ItemId		item = PageGetItemId(page, FirstOffsetNumber);
	HeapTupleHeader row = (HeapTupleHeader) PageGetItem(page, item);
	xl_heap_inplace inplace = {.offnum = FirstOffsetNumber};
	xl_heap_lock lock = {.offnum = FirstOffsetNumber, .flags = 0x80};
	char		data[BLCKSZ];
	int			length = ItemIdGetLength(item) - row->t_hoff;

	LockBuffer(buffer, BUFFER_LOCK_EXCLUSIVE);
	MarkBufferDirty(buffer);
	XLogBeginInsert();
	if (strcmp(change, "kind") == 0)
	{
		XLogRegisterData("new", 3);
		XLogInsert(RM_XLOG_ID, 0xC0);
	}
	else if (strcmp(change, "flag") == 0)
	{
		XLogRegisterData((char *) &lock, SizeOfHeapLock);
		XLogRegisterBuffer(0, buffer, REGBUF_STANDARD);
		PageSetLSN(page, XLogInsert(RM_HEAP_ID, XLOG_HEAP_LOCK));
	}
	else
	{
		/* The record has the row as it is, and so changes nothing in a stock PostgreSQL. */
		memcpy(data, (char *) row + row->t_hoff, length);
		XLogRegisterData((char *) &inplace, sizeof inplace);
		XLogRegisterBuffer(0, buffer, REGBUF_STANDARD);
		XLogRegisterBufData(0, data, length);
		if (strcmp(change, "block") == 0)
			XLogRegisterBlock(1, &table->rd_locator, VISIBILITYMAP_FORKNUM, 0, page, REGBUF_STANDARD);
		else
			((char *) row)[row->t_hoff + length - 1] ^= 1;
		PageSetLSN(page, XLogInsert(RM_HEAP_ID, XLOG_HEAP_INPLACE));
	}
	UnlockReleaseBuffer(buffer);
}

static void
executor_end(QueryDesc *query)
{
	if (query->operation == CMD_INSERT)
	{
		Relation	table = ((ResultRelInfo *) linitial(query->estate->es_opened_result_relations))->ri_RelationDesc;

		if (strcmp(RelationGetRelationName(table), "t") == 0 && query->estate->es_processed >= 100)
			plant(table, getenv("PLANTED"));
	}
	standard_ExecutorEnd(query);
}

[[gnu::constructor]]
static void
install(void)
{
	if (&ExecutorEnd_hook != NULL)
		ExecutorEnd_hook = executor_end;
}
