/** Topics, groups, offsets and settings as records in the log. Begin at StaleMetadata. */
package rmqkit.fixes.metadata;
