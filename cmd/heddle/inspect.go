package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// inspectCmd returns an inspect command. find returns the rows that a reference names. Rows that
// were found are printed even if another reference fails.
func inspectCmd[T any](
	c *cli, what, short string,
	find func(ctx context.Context, cl *local.Client, ref string) ([]T, error),
) *cobra.Command {
	var f format
	cmd := &cobra.Command{Use: "inspect " + what + "...", Short: short, Args: someArgs(what)}
	valueFlagP(cmd.Flags(), &f, "format", "f", "json|TEMPLATE",
		"output format: a JSON array, or a Go template applied to each row", parseInspectFormat)

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var rows []T
		findErr := c.callEach(cmd, args, func(ctx context.Context, cl *local.Client, ref string) error {
			found, err := find(ctx, cl, ref)
			rows = append(rows, found...)
			return err
		})
		if err := printRows(cmd, f, rows); err != nil {
			return err
		}
		return findErr
	}
	return cmd
}

func parseInspectFormat(option, s string) (format, error) {
	if s == "table" {
		return format{}, overlay.Errorf(overlay.Invalid,
			"inspect does not support %s table; use json or a Go template", option)
	}
	return parseFormat(option, s)
}

// singleRow wraps row in a slice, unless err is set.
func singleRow[T any](row T, err error) ([]T, error) {
	if err != nil {
		return nil, err
	}
	return []T{row}, nil
}
