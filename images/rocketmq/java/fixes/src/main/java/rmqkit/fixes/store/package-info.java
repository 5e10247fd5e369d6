/** RocketMQ's own files: the consume queues, the index and the tables. */
package rmqkit.fixes.store;
