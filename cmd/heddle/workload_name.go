package main

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/naming"
)

// onLocalWorkload calls do for the workload on this node that ref names. The daemon knows workloads
// only by their exact names, so ref is looked up if it is not one.
func (c *cli) onLocalWorkload(cmd *cobra.Command, ref string, do func(naming.Workload) error) error {
	var exactErr error
	if overlay.ValidateName("workload", ref) == nil {
		exactErr = do(naming.Workload{Name: ref})
		if overlay.KindOf(exactErr) != overlay.NotFound {
			return exactErr
		}
	}

	w, err := callDaemon(c, cmd, func(ctx context.Context, cl *local.Client) (naming.Workload, error) {
		return c.findLocalWorkload(ctx, cl, ref)
	})
	switch {
	case overlay.KindOf(err) == overlay.NotFound:
		return cmp.Or(exactErr, err)
	case err != nil:
		return err
	case w.Name == ref && exactErr != nil: // something else was not found
		return exactErr
	}
	return do(w)
}

// findLocalWorkload returns the workload on this node that ref names. If ref is NODE/NAME of another
// node, the error says where to run the command.
func (c *cli) findLocalWorkload(ctx context.Context, cl *local.Client, ref string) (naming.Workload, error) {
	own, err := cl.Endpoints(ctx, true)
	if err != nil {
		return naming.Workload{}, err
	}
	w, err := naming.Find(own, ref)
	if overlay.KindOf(err) != overlay.NotFound {
		return w, err
	}
	if aliased := naming.Match(own, ref); len(aliased) > 0 {
		c.note("note: %s is only an alias of %s; to change or remove a workload, use its name", ref, aliased[0].Name)
		return w, err
	}
	if !strings.Contains(ref, "/") {
		return w, err
	}

	ctx, cancel := context.WithTimeout(ctx, locateTimeout)
	defer cancel()
	all, _ := cl.Endpoints(ctx, false) // it only improves the error
	if remote := naming.Match(all, ref); len(remote) > 0 {
		return w, overlay.Errorf(overlay.Invalid, "workload %s is on node %s; run this command on that node", remote[0].Name, remote[0].NodeName)
	}
	return w, err
}
