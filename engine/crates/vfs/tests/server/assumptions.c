/* Each size, offset, number and function type that the engine assumes of PostgreSQL and that a header can confirm. It is only
 * compiled, once for each major; the macros OUR_* are the facts of `vfs_abi::majors`. Tests with a running server cover the private
 * structures: HTAB, BTVacInfo, XLogCtlData and ReplicationSlotOnDisk. */
#include "postgres.h"

#include "access/clog.h"
#include "access/generic_xlog.h"
#include "access/heapam_xlog.h"
#include "access/multixact.h"
#include "access/nbtree.h"
#include "access/transam.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "access/xloginsert.h"
#include "access/xlogrecovery.h"
#include "catalog/objectaddress.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_class.h"
#include "catalog/pg_control.h"
#include "catalog/pg_database.h"
#include "commands/discard.h"
#include "commands/prepare.h"
#include "executor/instrument.h"
#include "executor/spi.h"
#include "libpq/pqcomm.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "postmaster/bgworker.h"
#include "postmaster/bgwriter.h"
#include "postmaster/interrupt.h"
#include "replication/slot.h"
#include "replication/walreceiver.h"
#include "replication/walsender_private.h"
#include "storage/buf_internals.h"
#include "storage/ipc.h"
#include "storage/procarray.h"
#include "storage/standby.h"
#include "tcop/tcopprot.h"
#include "tcop/utility.h"
#include "utils/acl.h"
#include "utils/guc.h"
#include "utils/syscache.h"
#include "utils/memutils.h"
#include "utils/snapmgr.h"
#include "utils/wait_event.h"

/* libpq-be.h needs the headers of OpenSSL and Kerberos, and nothing of it is used here. */
#define LIBPQ_BE_H
typedef struct Port Port;
typedef struct ClientSocket ClientSocket;
#include "libpq/libpq.h"

#define EQUAL(theirs, ours) _Static_assert((theirs) == (ours), #theirs)
#define AT(type, field, offset) _Static_assert(offsetof(type, field) == (offset), #type "." #field)
#define IS(name, type) _Static_assert(__builtin_types_compatible_p(__typeof__(name), type), #name)
#define BY_MAJOR(in_17, in_18) (OUR_MAJOR == 17 ? (in_17) : (in_18))

EQUAL(PG_MAJORVERSION_NUM, OUR_MAJOR);

/* vfs/src/server_log.rs, sort_order.rs */
EQUAL(WARNING, 19);
EQUAL(FATAL, 22);
EQUAL(PANIC, 23);
EQUAL(PGERROR_VERBOSE, 2);
EQUAL(ERRCODE_CANNOT_CONNECT_NOW, 5 | 7 << 6 | 32 << 12 | 3 << 24);
AT(ErrorData, output_to_client, 5);
AT(ErrorData, hide_stmt, 6);
AT(ErrorData, filename, 8);
AT(ErrorData, domain, 32);
AT(ErrorData, sqlerrcode, 48);
AT(ErrorData, message, 56);
AT(ErrorData, detail, 64);
AT(ErrorData, detail_log, 72);
AT(ErrorData, hint, 80);
AT(ErrorData, context, 88);
AT(ErrorData, message_id, 104);
AT(ErrorData, cursorpos, 152);
AT(ErrorData, internalpos, 156);
AT(ErrorData, internalquery, 160);
AT(BackgroundWorker, bgw_name, 0);
IS(Log_error_verbosity, int);
IS(log_parameter_max_length_on_error, int);
IS(EmitErrorReport, void(void));
IS(GetSessionUserId, Oid(void));
IS(superuser_arg, bool(Oid));

/* vfs/src/dropped_wal.rs, receiver_replies.rs */
IS(wal_keep_size_mb, int);
IS(WalReceiverFunctions, WalReceiverFunctionsType *);
AT(WalReceiverFunctionsType, walrcv_send, 11 * sizeof(void *));
IS(WalReceiverFunctions->walrcv_send, void (*)(WalReceiverConn *, const char *, int));

/* vfs/src/backend.rs, server.rs, activity.rs, trust.rs */
EQUAL(sizeof(BackendType), 4);
EQUAL(B_INVALID, 0);
EQUAL(B_BACKEND, 1);
EQUAL(B_BG_WORKER, OUR_BACKGROUND_WORKER);
EQUAL(B_WAL_SENDER, OUR_WAL_SENDER);
EQUAL(B_STANDALONE_BACKEND, OUR_STANDALONE);
EQUAL(B_ARCHIVER, OUR_STANDALONE + 1);
EQUAL(B_CHECKPOINTER, OUR_CHECKPOINTER);
EQUAL(B_STARTUP, OUR_STARTUP);
EQUAL(B_WAL_RECEIVER, OUR_WAL_RECEIVER);
EQUAL(NormalProcessing, 2);
AT(WalUsage, wal_bytes, 16);
IS(MyBackendType, BackendType);
IS(Mode, ProcessingMode);
IS(enableFsync, bool);
IS(wal_segment_size, int);
IS(max_standby_streaming_delay, int);
IS(max_standby_archive_delay, int);
IS(CritSectionCount, uint32);
IS(InterruptHoldoffCount, uint32);
IS(QueryCancelHoldoffCount, uint32);
IS(ProcDiePending, int);
IS(QueryCancelPending, int);
IS(InterruptPending, int);
IS(XactLastCommitEnd, uint64);
IS(application_name, char *);
IS(GetBackendTypeDesc, const char *(BackendType));
IS(GetAuthenticatedUserId, uint32(void));
IS(RecoveryInProgress, bool(void));
IS(GetXLogInsertRecPtr, uint64(void));
IS(GetCurrentReplayRecPtr, uint64(TimeLineID *));
IS(GetXLogReplayRecPtr, uint64(TimeLineID *));
#if __has_include("storage/aio.h") != OUR_HAS_ASYNCHRONOUS_IO
#error "asynchronous I/O is not as assumed"
#endif
#if OUR_HAS_ASYNCHRONOUS_IO
#include "storage/aio.h"
IS(io_method, int);
EQUAL(IOMETHOD_SYNC, 0);
#endif

/* vfs/src/detail.rs */
AT(ErrorContextCallback, previous, 0);
AT(ErrorContextCallback, callback, 8);
AT(ErrorContextCallback, arg, 16);
IS(error_context_stack, ErrorContextCallback *);
IS(errdetail_internal, int(const char *, ...));

/* vfs/src/running_transactions.rs */
EQUAL(sizeof(FullTransactionId), 8);
EQUAL(TRANSACTION_STATUS_COMMITTED, 1);
EQUAL(TRANSACTION_STATUS_ABORTED, 2);
IS(GetOldestActiveTransactionId, uint32(void));
IS(ReadNextFullTransactionId, FullTransactionId(void));
IS(TransactionIdGetStatus, int(uint32, uint64 *));
IS(ShmemInitStruct, void *(const char *, size_t, bool *));
IS(BTreeShmemSize, size_t(void));

/* vfs/src/shared_buffers.rs */
EQUAL(sizeof(BufferDescPadded), 64);
AT(BufferDesc, tag.dbOid, 4);
AT(BufferDesc, tag.relNumber, 8);
AT(BufferDesc, tag.forkNum, 12);
AT(BufferDesc, tag.blockNum, 16);
AT(BufferDesc, state, 24);
EQUAL(BM_VALID | BM_PERMANENT, 1U << 24 | 1U << 31);
EQUAL(BUF_USAGECOUNT_MASK, 0xF << 18);
IS(BufferDescriptors, BufferDescPadded *);
IS(NBuffers, int);

/* vfs/src/slots.rs, slots/loading.rs, metadata/src/slot.rs */
EQUAL(sizeof(ReplicationSlotPersistentData), 200 - 16);
AT(ReplicationSlot, data, 24);
AT(ReplicationSlotPersistentData, database, 64);
AT(ReplicationSlotPersistentData, persistency, 68);
AT(ReplicationSlotPersistentData, restart_lsn, 80);
AT(ReplicationSlotPersistentData, invalidated, 88);
AT(ReplicationSlotPersistentData, confirmed_flush, 96);
AT(ReplicationSlotPersistentData, two_phase, 112);
AT(ReplicationSlotPersistentData, plugin, 113);
AT(ReplicationSlotPersistentData, failover, 178);
AT(WalSnd, state, 4);
EQUAL(WALSNDSTATE_STOPPING, 4);
EQUAL(XLOG_NOOP, 0x20);
EQUAL(XLOG_MARK_UNIMPORTANT, 0x02);
EQUAL(PG_WAIT_ACTIVITY, 0x05 << 24);
EQUAL(LW_EXCLUSIVE, 0);
EQUAL(sizeof(LWLockPadded), 128);
#define PG_LWLOCK(id, name) enum { OUR_LOCK_##name = id };
#include "storage/lwlocklist.h"
EQUAL(OUR_LOCK_ReplicationSlotAllocation, 36);
IS(my_wait_event_info, uint32 *);
IS(XLogBeginInsert, void(void));
#if OUR_MAJOR == 17
IS(XLogRegisterData, void(char *, uint32));
#else
IS(XLogRegisterData, void(const void *, uint32));
#endif
IS(XLogSetRecordFlags, void(uint8));
IS(XLogInsert, uint64(uint8, uint8));
IS(XLogFlush, void(uint64));
IS(LWLockAcquire, bool(LWLock *, LWLockMode));
IS(LWLockRelease, void(LWLock *));
IS(StartupReplicationSlots, void(void));
IS(XLOGShmemSize, size_t(void));
IS(XLogSetReplicationSlotMinimumLSN, void(uint64));
IS(XLogGetLastRemovedSegno, uint64(void));

/* vfs/src/pooled/postgres.rs, pooled/postgres/ */
#include "catalog/namespace.h"
#include "catalog/pg_namespace.h"
#include "utils/guc_tables.h"
EQUAL(UNKNOWNOID, 705);
EQUAL(NamespaceRelationId, 2615);
EQUAL(LOCKTAG_ADVISORY, 10);
EQUAL(GUC_NO_RESET_ALL << 8 | GUC_EXPLAIN, 0x1020);
AT(LOCALLOCK, tag.lock.locktag_type, 14);
AT(struct config_generic, name, 0);
AT(struct config_generic, flags, 32);
AT(struct config_generic, source, 44);
IS(CreateCommandTag, CommandTag(Node *));
IS(GetCommandTagName, const char *(CommandTag));
IS(GetTempNamespaceState, void(Oid *, Oid *));
IS(SPI_connect, int(void));
IS(SPI_execute, int(const char *, bool, long));
IS(SPI_processed, uint64);
IS(SPI_finish, int(void));
EQUAL(PGC_USERSET, 6);
EQUAL(PGC_S_CLIENT, 9);
EQUAL(PGC_S_SESSION, 13);
EQUAL(GUC_ACTION_SET, 0);
EQUAL(LOG, 15);
EQUAL(LOG_SERVER_ONLY, 16);
EQUAL(ERROR, 21);
EQUAL(DISCARD_ALL, 0);
EQUAL(sizeof(PQcommMethods), 48);
EQUAL(sizeof(HASH_SEQ_STATUS) <= 32, true);
AT(PQcommMethods, flush, 8);
AT(PQcommMethods, putmessage, 32);
AT(ErrorData, output_to_server, 4);
AT(DiscardStmt, target, 4);
AT(MemoryContextData, firstchild, 32);
AT(MemoryContextData, nextchild, 48);
AT(MemoryContextData, name, 56);
AT(MemoryContextData, ident, 64);
AT(PreparedStatement, plansource, 64);
AT(PreparedStatement, prepare_time, 80);
AT(CachedPlanSource, query_string, OUR_PLAN_TEXT);
AT(CachedPlanSource, param_types, OUR_PLAN_TEXT + 16);
AT(CachedPlanSource, num_params, OUR_PLAN_TEXT + 24);
AT(CachedPlanSource, resultDesc, OUR_PLAN_COLUMNS);
AT(struct TupleDescData, natts, 0);
IS(debug_query_string, const char *);
IS(ExitOnAnyError, bool);
IS(*emit_log_hook, void(ErrorData *));
IS(*ProcessUtility_hook, __typeof__(standard_ProcessUtility));
IS(standard_ProcessUtility,
   void(PlannedStmt *, const char *, bool, ProcessUtilityContext, ParamListInfo, QueryEnvironment *, DestReceiver *,
        QueryCompletion *));
IS(hash_seq_init, void(HASH_SEQ_STATUS *, HTAB *));
IS(hash_seq_search, void *(HASH_SEQ_STATUS *));
IS(GetCurrentStatementStartTimestamp, int64(void));
IS(SPI_fname, char *(TupleDesc, int));
IS(SPI_gettypeid, uint32(TupleDesc, int));
IS(pfree, void(void *));
IS(pg_get_client_encoding, int(void));
IS(GetDatabaseEncoding, int(void));
IS(GetConfigOption, const char *(const char *, bool, bool));
IS(GetConfigOptionResetString, const char *(const char *));
IS(set_config_option, int(const char *, const char *, GucContext, GucSource, GucAction, bool, int, bool));
IS(ReportChangedGUCOptions, void(void));
IS(StartTransactionCommand, void(void));
IS(CommitTransactionCommand, void(void));
IS(GetTransactionSnapshot, Snapshot(void));
IS(PushActiveSnapshot, void(Snapshot));
IS(PopActiveSnapshot, void(void));
IS(DiscardCommand, void(DiscardStmt *, bool));
IS(MyDatabaseId, uint32);
IS(GetAuthenticatedUserId, uint32(void));
IS(object_aclcheck, AclResult(uint32, uint32, uint32, uint64));
IS(get_object_catcache_oid, int(uint32));
IS(SearchSysCache1, HeapTuple(int, Datum));
IS(SysCacheGetAttrNotNull, Datum(int, HeapTuple, int16));
IS(ReleaseSysCache, void(HeapTuple));
EQUAL(ACLCHECK_OK, 0);
EQUAL(ACL_CONNECT, 1 << 11);
EQUAL(DatabaseRelationId, 1262);
EQUAL(Anum_pg_database_datname, 2);
EQUAL(Anum_pg_database_datallowconn, 7);
IS(errstart, bool(int, const char *));
IS(errmsg_internal, int(const char *, ...));
IS(errfinish, void(const char *, int, const char *));
IS(pq_startmsgread, void(void));
IS(pq_getbyte, int(void));
IS(proc_exit, void(int));

/* wal, metadata */
EQUAL(XLOG_PAGE_MAGIC, BY_MAJOR(0xD116, 0xD118));
EQUAL(XLP_FIRST_IS_OVERWRITE_CONTRECORD, 8);
EQUAL(RM_MAX_BUILTIN_ID, 21);
EQUAL(sizeof(xl_xact_stats_item), BY_MAJOR(12, 16));
EQUAL(sizeof(SharedInvalidationMessage), 16);
EQUAL(sizeof(xl_xact_prepare), 72);
EQUAL(sizeof(MultiXactOffset), 4);
EQUAL(sizeof(((xl_heap_prune *) NULL)->flags), 1);
AT(xl_xact_prepare, nsubxacts, 28);
AT(xl_xact_prepare, gidlen, 54);
AT(xl_running_xacts, nextXid, 12);
AT(xl_multixact_create, nmembers, 8);
AT(xl_heap_inplace, offnum, 0);

/* pgformat */
EQUAL(PG_CONTROL_VERSION, BY_MAJOR(1700, 1800));
EQUAL(sizeof(ControlFileData), 296);
EQUAL(sizeof(CheckPoint), 88);
AT(CheckPoint, nextXid, 24);
AT(ControlFileData, state, 16);
AT(ControlFileData, checkPointCopy, 40);
AT(ControlFileData, wal_level, 172);
AT(ControlFileData, data_checksum_version, 252);
AT(ControlFileData, mock_authentication_nonce, BY_MAJOR(256, 257));
AT(ControlFileData, crc, BY_MAJOR(288, 292));

/* Catalogs that are read without a server: transfer/src/export/catalogs.rs, backup-proof/src/logins.rs, and the operator's
 * platform/history/catalog.py */
AT(FormData_pg_class, relfilenode, 88);
AT(FormData_pg_class, relkind, BY_MAJOR(115, 119));
AT(FormData_pg_authid, rolsuper, 68);
AT(FormData_pg_authid, rolcanlogin, 72);
AT(FormData_pg_database, datallowconn, 78);

/* The budget of WAL. */
EQUAL(CHECKPOINT_IMMEDIATE, 0x04);
EQUAL(CHECKPOINT_FORCE, 0x08);
EQUAL(sizeof(ShutdownRequestPending), 4);
IS(RequestCheckpoint, void (int));

/* vfs/src/wal_lock.rs, own_commit.rs */
EQUAL(OUR_LOCK_WALWrite, 8);
IS(XLOGbuffers, int);
#if OUR_MAJOR >= 18
IS(CommitDelay, int);
#endif
IS(LWLockHeldByMe, bool (LWLock *));
IS(GetXLogWriteRecPtr, XLogRecPtr (void));

/* vfs/src/page.rs */
EQUAL(BTP_HAS_GARBAGE, 1 << 6);
AT(BTPageOpaqueData, btpo_flags, 12);

/* vfs/src/sequences.rs */
#include "commands/sequence.h"
EQUAL(PG_CONTROL_FILE_SIZE, 8192);
EQUAL(DB_SHUTDOWNING, 3);
EQUAL(OUR_LOCK_ControlFile, 9);
EQUAL(RM_SEQ_ID << 16 | XLOG_SEQ_LOG << 8 | REGBUF_WILL_INIT, 0x0F0006);
EQUAL(BM_DIRTY, 1U << 23);
EQUAL(sizeof(xl_seq_rec), 12);
AT(FormData_pg_sequence_data, log_cnt, 8);
AT(FormData_pg_sequence_data, is_called, 16);
IS(BufferBlocks, char *);
#if OUR_MAJOR == 17
IS(XLogRegisterBlock, void(uint8, RelFileLocator *, ForkNumber, BlockNumber, char *, uint8));
#else
IS(XLogRegisterBlock, void(uint8, RelFileLocator *, ForkNumber, BlockNumber, const char *, uint8));
#endif

/* vfs/src/skipped_replay */
#include "access/nbtxlog.h"
#include "access/visibilitymapdefs.h"
#include "access/xlogutils.h"
#include "storage/fsm_internals.h"
#include "storage/smgr.h"
EQUAL(sizeof(RmgrData), 64);
AT(RmgrData, rm_redo, 8);
AT(XLogReaderState, record, 104);
AT(XLogReaderState, decode_queue_tail, 160);
AT(DecodedXLogRecord, next_lsn, 32);
AT(DecodedXLogRecord, header.xl_info, 56);
AT(DecodedXLogRecord, header.xl_rmid, 57);
AT(DecodedXLogRecord, main_data, 72);
AT(DecodedXLogRecord, main_data_len, 80);
AT(DecodedXLogRecord, max_block_id, 84);
AT(DecodedXLogRecord, blocks, 88);
EQUAL(sizeof(DecodedBkpBlock), 64);
AT(DecodedBkpBlock, rlocator, 4);
AT(DecodedBkpBlock, forknum, 16);
AT(DecodedBkpBlock, blkno, 20);
AT(DecodedBkpBlock, flags, 28);
AT(DecodedBkpBlock, apply_image, 30);
AT(PrefetchBufferResult, initiated_io, 4);
EQUAL(BKPBLOCK_WILL_INIT, 0x40);
EQUAL(XLR_MAX_BLOCK_ID, 32);
EQUAL(STANDBY_SNAPSHOT_PENDING, 2);
EQUAL(RBM_ZERO_ON_ERROR, 3);
EQUAL(BUFFER_LOCK_EXCLUSIVE, 2);
EQUAL(INVALID_PROC_NUMBER, -1);
IS(standbyState, HotStandbyState);
IS(smgropen, SMgrRelation (RelFileLocator, ProcNumber));
IS(smgrcreate, void (SMgrRelation, ForkNumber, bool));
IS(smgrnblocks, BlockNumber (SMgrRelation, ForkNumber));
IS(smgrzeroextend, void (SMgrRelation, ForkNumber, BlockNumber, int, bool));
IS(PrefetchSharedBuffer, PrefetchBufferResult (SMgrRelation, ForkNumber, BlockNumber));
IS(ResolveRecoveryConflictWithSnapshot, void (TransactionId, bool, RelFileLocator));
IS(fsm_set_avail, bool (Page, int, uint8));
IS(XLogReadBufferExtended, Buffer (RelFileLocator, ForkNumber, BlockNumber, ReadBufferMode, Buffer));
IS(LockBuffer, void (Buffer, int));
IS(PageInit, void (Page, Size, Size));
EQUAL(RM_HEAP2_ID << 16 | RM_HEAP_ID << 8 | RM_BTREE_ID, 0x090A0B);
EQUAL(XLOG_FPI_FOR_HINT << 8 | XLOG_FPI, 0xA0B0);
EQUAL(XLOG_HEAP_INSERT << 16 | XLOG_HEAP_DELETE << 8 | XLOG_HEAP_UPDATE, 0x001020);
EQUAL(XLOG_HEAP_HOT_UPDATE << 16 | XLOG_HEAP_CONFIRM << 8 | XLOG_HEAP_LOCK, 0x405060);
EQUAL(XLOG_HEAP2_PRUNE_ON_ACCESS << 8 | XLOG_HEAP2_PRUNE_VACUUM_CLEANUP, 0x1030);
EQUAL(XLOG_HEAP2_VISIBLE << 16 | XLOG_HEAP2_MULTI_INSERT << 8 | XLOG_HEAP2_LOCK_UPDATED, 0x405060);
EQUAL(XLOG_BTREE_DELETE << 16 | XLOG_BTREE_REUSE_PAGE << 8 | XLOG_BTREE_META_CLEANUP, 0x70D0E0);
EQUAL(XLOG_HEAP2_PRUNE_VACUUM_SCAN << 8 | XLOG_BTREE_VACUUM, 0x20C0);
#if OUR_MAJOR == 17
IS(EvictUnpinnedBuffer, bool (Buffer));
#else
IS(EvictUnpinnedBuffer, bool (Buffer, bool *));
#endif
AT(xl_heap_insert, flags, 2);
AT(xl_heap_multi_insert, flags, 0);
AT(xl_heap_delete, flags, 7);
AT(xl_heap_update, flags, 7);
AT(xl_heap_lock, flags, 7);
AT(xl_heap_lock_updated, flags, 7);
AT(xl_heap_prune, flags, 1);
AT(xl_heap_visible, flags, 4);
AT(xl_btree_delete, isCatalogRel, 8);
EQUAL(SizeOfHeapPrune, 2);
EQUAL(XLH_INSERT_ALL_VISIBLE_CLEARED & XLH_DELETE_ALL_VISIBLE_CLEARED & XLH_LOCK_ALL_FROZEN_CLEARED, 1);
EQUAL(XLH_UPDATE_OLD_ALL_VISIBLE_CLEARED << 4 | XLH_UPDATE_NEW_ALL_VISIBLE_CLEARED, 0x12);
EQUAL(XLHP_IS_CATALOG_REL << 4 | XLHP_HAS_CONFLICT_HORIZON, 0x28);
EQUAL(VISIBILITYMAP_ALL_FROZEN << 8 | VISIBILITYMAP_VALID_BITS << 4 | VISIBILITYMAP_XLOG_CATALOG_REL, 0x234);

/* vfs/src/free_space.rs, new_relations.rs, open_relation.rs */
#include "access/heapam.h"
#include "commands/vacuum.h"
#include "storage/freespace.h"
#include "utils/rel.h"
EQUAL(SlotsPerFSMPage, 4069);
EQUAL(FSM_FORKNUM << 4 | INIT_FORKNUM, 0x13);
EQUAL(XACT_EVENT_PRE_COMMIT << 4 | XACT_EVENT_PRE_PREPARE, 0x57);
EQUAL(RBM_NORMAL, 0);
EQUAL(BUFFER_LOCK_SHARE, 1);
EQUAL(sizeof(PrefetchBufferResult), 8);
EQUAL(offsetof(TableAmRoutine, relation_vacuum) < 40 * 8 && sizeof(TableAmRoutine) >= 40 * 8, true);
AT(PageHeaderData, pd_prune_xid, 20);
AT(RelationData, rd_locator, 0);
AT(RelationData, rd_backend, 28);
IS(GetHeapamTableAmRoutine, const TableAmRoutine *(void));
IS(heap_vacuum_rel, void (Relation, VacuumParams *, BufferAccessStrategy));
IS(RegisterXactCallback, void (void (*) (XactEvent, void *), void *));
IS(CreateFakeRelcacheEntry, Relation (RelFileLocator));
IS(FreeFakeRelcacheEntry, void (Relation));
IS(smgrexists, bool (SMgrRelation, ForkNumber));
IS(PrefetchBuffer, PrefetchBufferResult (Relation, ForkNumber, BlockNumber));
IS(ReadBufferExtended, Buffer (Relation, ForkNumber, BlockNumber, ReadBufferMode, BufferAccessStrategy));
IS(BufferGetLSNAtomic, XLogRecPtr (Buffer));
IS(RecordPageWithFreeSpace, void (Relation, BlockNumber, Size));
IS(FreeSpaceMapVacuumRange, void (Relation, BlockNumber, BlockNumber));
IS(log_newpage_range, void (Relation, ForkNumber, BlockNumber, BlockNumber, bool));
#if OUR_MAJOR == 17
IS(vacuum_delay_point, void (void));
IS(PageGetHeapFreeSpace, Size (Page));
#else
IS(vacuum_delay_point, void (bool));
IS(PageGetHeapFreeSpace, Size (const PageData *));
#endif

/* vfs/src/new_relations/copied_database.rs */
#include "catalog/pg_am.h"
#include "utils/relmapper.h"
EQUAL(RelationRelationId, 1259);
EQUAL(DatabaseRelationId, 1262);
EQUAL(HEAP_TABLE_AM_OID, 2);
EQUAL(BTREE_AM_OID, 403);
EQUAL(LOCKTAG_OBJECT << 4 | DEFAULT_LOCKMETHOD, 0x81);
EQUAL(ShareLock << 4 | BAS_BULKREAD, 0x51);
AT(FormData_pg_class, relam, 84);
AT(FormData_pg_class, relfilenode, 88);
AT(HeapTupleHeaderData, t_hoff, 22);
AT(LOCKTAG, locktag_type, 14);
IS(LockHeldByMe, bool (const LOCKTAG *, LOCKMODE, bool));
IS(GetAccessStrategy, BufferAccessStrategy (BufferAccessStrategyType));
IS(GetDatabasePath, char *(Oid, Oid));
IS(RelationMapOidToFilenumberForDatabase, RelFileNumber (char *, Oid));
IS(log_newpage_buffer, XLogRecPtr (Buffer, bool));

/* vfs/src/custom_wal.rs, custom_wal/ */
EQUAL(RM_MIN_CUSTOM_ID, 128);
EQUAL(sizeof(RmgrTable[0]) * (RM_MAX_ID + 1), 64 * 256);
AT(RmgrData, rm_name, 0);
AT(RmgrData, rm_desc, 16);
AT(RmgrData, rm_identify, 24);
EQUAL(XLR_SPECIAL_REL_UPDATE, 0x01);
EQUAL(REGBUF_FORCE_IMAGE | REGBUF_KEEP_DATA, 0x01 | 0x10);
EQUAL(REGBUF_NO_CHANGE, 0x20);
EQUAL(GENERIC_XLOG_FULL_IMAGE, 1);
EQUAL(RBM_ZERO_AND_LOCK, 1);
EQUAL(LW_SHARED, 1);
EQUAL(ERROR, 21);
EQUAL(ERRCODE_FEATURE_NOT_SUPPORTED, 17 << 6);
AT(BufferDesc, content_lock, OUR_BUFFER_LOCK);
IS(XLogRegisterBuffer, void(uint8, Buffer, uint8));
IS(GenericXLogRegisterBuffer, Page(GenericXLogState *, Buffer, int));
IS(XLogReadBufferForRedoExtended, XLogRedoAction(XLogReaderState *, uint8, ReadBufferMode, bool, Buffer *));
IS(BufferGetTag, void(Buffer, RelFileLocator *, ForkNumber *, BlockNumber *));
IS(LWLockConditionalAcquire, bool(LWLock *, LWLockMode));
EQUAL(BUFFER_LOCK_UNLOCK << 4 | LW_EXCLUSIVE, 0);
IS(BufferIsPermanent, bool(Buffer));
IS(LWLockHeldByMeInMode, bool(LWLock *, LWLockMode));
IS(RmgrNotFound, void(uint8));
