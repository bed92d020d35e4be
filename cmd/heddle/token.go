package main

import (
	"context"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func tokenCmd(c *cli) *cobra.Command {
	return group("token", "Manage join tokens",
		newTokenCmd(c, "create", "Create a join token and print the join command", (*local.Client).CreateToken),
		tokenLsCmd(c),
		tokenRevokeCmd(c),
		newTokenCmd(c, "rotate", "Revoke all join tokens of a role and create a new one", (*local.Client).RotateTokens))
}

func tokenLsCmd(c *cli) *cobra.Command {
	type row = overlay.TokenRow
	id := func(r row) string { return r.ID }

	ls := list[row]{
		short: "List join tokens, without their secrets",
		id:    id,
		columns: []column[row]{
			idColumn("ID", id),
			text("ROLE", func(r row) string { return string(r.Role) }),
			text("USES", func(r row) string { return formatUses(r.Uses) }),
			text("CREATED", func(r row) string { return c.since(r.Created) }),
			text("EXPIRES", c.formatExpiry),
		},
		optional: []column[row]{text("EPHEMERAL", tokenEphemeral), text("LABELS", tokenLabels)},
		filters:  map[string]matcher[row]{"id": prefix(id)},
	}
	return ls.command(c, func(ctx context.Context, cl *local.Client) ([]row, error) { return cl.Tokens(ctx) })
}

func tokenRevokeCmd(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:     "revoke ID...",
		Aliases: []string{"rm", "remove"},
		Short:   "Revoke one or more join tokens",
		Args:    someArgs("token ID"),
		RunE:    func(cmd *cobra.Command, args []string) error { return c.callEach(cmd, args, c.revokeToken) },
	}
}

// revokeToken revokes the token whose ID starts with ref, and prints its full ID.
func (c *cli) revokeToken(ctx context.Context, cl *local.Client, ref string) error {
	all, err := cl.Tokens(ctx)
	if err != nil {
		return err
	}
	token, err := overlay.Find("token", ref, all, func(r overlay.TokenRow) (id, name string) { return r.ID, "" })
	if err != nil {
		return err
	}

	if err := cl.RevokeToken(ctx, token.ID); err != nil {
		return err
	}
	c.printf("%s\n", token.ID)
	return nil
}

// newTokenCmd returns a command that creates a token and prints it. The token cannot be shown
// again.
func newTokenCmd(
	c *cli, name, short string,
	call func(*local.Client, context.Context, overlay.TokenRequest) (overlay.TokenReply, error),
) *cobra.Command {
	var ttl, ephemeral time.Duration
	var labels []pair[string]
	var uses int
	var quiet bool
	cmd := &cobra.Command{
		Use: name + " worker|manager", Short: short,
		ValidArgs: []string{string(overlay.Worker), string(overlay.Manager)},
		Args:      roleArg,
	}

	fs := cmd.Flags()
	durationFlag(fs, &ttl, "ttl",
		"time until the token expires, or 0 for never (default: 24h for workers, 1h for managers)")
	fs.IntVar(&uses, "uses", 0,
		"`number` of hosts that can join with the token, or 0 for unlimited (default: unlimited for workers, 1 for managers)")
	repeatedFlag(fs, &labels, "label", "key=value", "set a label on each node that joins with the token", parseLabel)
	valueFlag(fs, &ephemeral, "ephemeral", "duration",
		"remove each worker that joins with the token once it has been unreachable for this long",
		parseEphemeral)
	fs.BoolVarP(&quiet, "quiet", "q", false, "print only the token")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case ttl < 0:
			return usagef(cmd, "invalid --ttl %s: must not be negative; use 0 for a token that never expires", ttl)
		case uses < 0:
			return usagef(cmd, "invalid --uses %d: must not be negative; use 0 for unlimited uses", uses)
		}

		r := overlay.TokenRequest{Role: overlay.Role(args[0])}
		if fs.Changed("ttl") {
			r.TTL = &ttl
		}
		if fs.Changed("uses") {
			r.Uses = &uses
		}
		if len(labels) > 0 || ephemeral > 0 {
			r.Node = &overlay.NodeTemplate{Labels: toMap(labels), Ephemeral: ephemeral}
		}
		if _, err := r.Node.NodeLabels(r.Role); err != nil {
			return usagef(cmd, "%v", err)
		}

		var before []overlay.TokenRow
		if name == "rotate" {
			before, _ = query(c, cmd, (*local.Client).Tokens) // only for a warning
		}
		reply, err := send(c, cmd, call, r)
		if err != nil {
			return err
		}

		c.noteLostTemplates(before, reply.Row)
		if ephemeral > 0 && r.TTL == nil {
			c.note("note: hosts can join with this token for 24 hours; for a launch template, set --ttl (0 for no expiry)")
		}

		if quiet {
			c.printf("%s\n", reply.Token)
			return nil
		}
		c.printf("%s\n", reply.Join)
		return nil
	}
	return cmd
}

// roleArg checks that a command's only argument is a role.
func roleArg(cmd *cobra.Command, args []string) error {
	if err := oneArg("role (worker or manager)")(cmd, args); err != nil {
		return err
	}
	if role := overlay.Role(args[0]); role != overlay.Worker && role != overlay.Manager {
		return usagef(cmd, "invalid role %q: use worker or manager", args[0])
	}
	return nil
}

func formatUses(n int) string {
	if n < 0 {
		return "any"
	}
	return strconv.Itoa(n)
}

func (c *cli) formatExpiry(r overlay.TokenRow) string {
	if r.Expires.IsZero() {
		return "never"
	}
	left := r.Expires.Sub(c.now())
	if left <= 0 {
		return "expired"
	}
	return "in " + roughDuration(left)
}
