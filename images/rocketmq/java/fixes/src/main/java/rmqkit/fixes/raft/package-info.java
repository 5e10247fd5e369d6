/** Elections, replication and the log. This package knows only DLedger and its remoting library, so that the simulator can run it. */
package rmqkit.fixes.raft;
