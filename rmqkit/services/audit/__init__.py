"""`rmqkit audit`: find doubled and missing work by comparing what a service stores."""
