package main

import (
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/internal/textfile"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func joinCmd(c *cli) *cobra.Command {
	var r overlay.JoinRequest
	var token, tokenFile string
	cmd := &cobra.Command{
		Use: "join HOST[:PORT]...", Short: "Join this node to a cluster",
		Long: `Join this node to the cluster of the manager at HOST. If you give several hosts,
they are tried in order. The token determines whether the node becomes a worker
or a manager.

A worker that the manager cannot connect to, because it is behind NAT or a
firewall, joins as a NATed node. Other nodes reach it through relays, and it can
use only encrypted networks. So does a worker that has no address in the family
of the cluster's data path, IPv4 or IPv6. A manager must be reachable.

Other users of this host can see --token in the process list. To keep the token
private, use --token-file FILE, --token-file - (stdin) or the HEDDLE_TOKEN
environment variable.

With --if-not-exists, the command also succeeds if this node is already in the
token's cluster and has its role. The token may have expired or been used up.`,
		Args: func(cmd *cobra.Command, args []string) error {
			for _, a := range args {
				if strings.HasPrefix(a, "HDL1-") {
					return usagef(cmd, "expected a HOST but got a join token; pass the token with --token")
				}
			}
			return someArgs("HOST")(cmd, args)
		},
	}

	fs := cmd.Flags()
	fs.StringVar(&token, "token", "", "join `token`, or - to read it from stdin (env HEDDLE_TOKEN)")
	fs.StringVar(&tokenFile, "token-file", "", "read the join token from this `file`, or - for stdin")
	addressFlags(fs, &r.AdvertiseAddr, &r.ListenAddr, &r.DataPathAddr)
	trimmedFlag(fs, &r.Availability, "availability", "active|pause|drain",
		"initial availability of the node (default active)", parseAvailability)
	fs.BoolVar(&r.IfNotExists, ifNotExistsFlag, false,
		"succeed without a change if this node is already in the token's cluster, with its role")

	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		r.Managers = args
		if r.Token, err = c.readToken(cmd, token, tokenFile); err != nil {
			return err
		}

		reply, err := send(c, cmd, (*local.Client).Join, r)
		if err != nil {
			return err
		}

		if reply.Existed {
			c.noteMember(reply)
			return nil
		}

		c.printf("This node (%s) joined the cluster as a %s.\n", reply.Node.Short(), reply.Role)
		if reply.Role == overlay.Manager {
			c.noteTwoManagers(cmd)
		}
		return nil
	}
	return cmd
}

// readToken returns the join token from a flag, a file, stdin or the environment. Its errors never
// contain the token.
func (c *cli) readToken(cmd *cobra.Command, token, file string) (string, error) {
	switch {
	case token != "" && file != "":
		return "", usagef(cmd, "cannot use both --token and --token-file")
	case file == "-" || token == "-":
		return c.tokenFrom(cmd, "stdin", c.in)
	case file != "":
		f, err := os.Open(file)
		if err != nil {
			return "", overlay.Errorf(overlay.Invalid, "--token-file: %w", err)
		}
		defer f.Close()
		return c.tokenFrom(cmd, file, f)
	case token == "":
		token = c.env("HEDDLE_TOKEN")
	}

	if token == "" {
		return "", usagef(cmd,
			"join requires --token or --token-file; run `heddle token create worker` on a manager to get a token")
	}
	token, err := textfile.Decode([]byte(token)) // it may come from $(cat FILE)
	return strings.TrimSpace(token), err
}

func (c *cli) tokenFrom(cmd *cobra.Command, name string, r io.Reader) (string, error) {
	line, err := textfile.ReadKey(r)
	if err != nil {
		return "", overlay.Errorf(overlay.Invalid, "failed to read the token from %s: %w", name, err)
	}
	if line == "" {
		return "", usagef(cmd, "no token found in %s", name)
	}
	return line, nil
}
