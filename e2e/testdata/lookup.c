// lookup prints what the C library resolves each argument to: a name to its sorted addresses, an
// address to its name.
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

static int compare(const void *a, const void *b) { return strcmp(a, b); }

static void lookup(const char *name)
{
	struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_NUMERICHOST}, *all;
	char found[32][256];
	int count = 0, flags = NI_NAMEREQD, err = getaddrinfo(name, NULL, &hints, &all);
	if (err) {
		hints.ai_flags = 0, flags = NI_NUMERICHOST;
		err = getaddrinfo(name, NULL, &hints, &all);
	}
	for (struct addrinfo *a = err ? NULL : all; a && !err && count < 32; a = a->ai_next)
		err = getnameinfo(a->ai_addr, a->ai_addrlen, found[count++], sizeof(*found), NULL, 0, flags);
	printf("%s:", name);
	if (err)
		printf(" %s", gai_strerror(err)), count = 0;
	qsort(found, count, sizeof(*found), compare);
	for (int i = 0; i < count; i++)
		printf(" %s", found[i]);
	printf("\n");
}

int main(int argc, char **argv)
{
	for (int i = 1; i < argc; i++)
		lookup(argv[i]);
}
