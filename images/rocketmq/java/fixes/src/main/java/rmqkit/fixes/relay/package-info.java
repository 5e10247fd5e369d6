/** Lets any broker serve a client that takes it for the master. */
package rmqkit.fixes.relay;
