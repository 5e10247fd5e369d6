/** The broker around Raft, which the other subjects use. */
package rmqkit.fixes.broker;
