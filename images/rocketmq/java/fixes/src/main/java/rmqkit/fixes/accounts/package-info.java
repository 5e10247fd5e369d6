/** Decides what an account may ask, and how brokers know each other. It acts only with aclEnable=true. */
package rmqkit.fixes.accounts;
