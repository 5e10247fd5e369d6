/** The requests of clients, and their routes to the master. */
package rmqkit.fixes.clients;
