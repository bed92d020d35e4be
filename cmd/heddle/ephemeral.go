package main

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/internal/duration"
	"github.com/heddle-net/heddle/overlay"
)

func tokenLabels(r overlay.TokenRow) string {
	if r.Node == nil {
		return ""
	}

	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(r.Node.Labels)) {
		pairs = append(pairs, key+"="+r.Node.Labels[key])
	}
	return strings.Join(pairs, ",")
}

func tokenEphemeral(r overlay.TokenRow) string {
	labels, _ := r.Node.NodeLabels(r.Role) // the managers have validated them
	return labels[overlay.LabelEphemeral]
}

// formatRemoval says when a node will be removed, or why it will not.
func (c *cli) formatRemoval(r overlay.NodeRow) string {
	if r.Removal == nil {
		return ""
	}

	left := roughDuration(max(r.Removal.At.Sub(c.now()), 0))
	switch {
	case r.Removal.Paused == "":
		return "in " + left
	case r.Removal.At.IsZero():
		return "paused: " + r.Removal.Paused
	}
	return "paused for up to " + left + ": " + r.Removal.Paused
}

// noteLostTemplates warns about the tokens with other settings that a rotation has revoked.
func (c *cli) noteLostTemplates(before []overlay.TokenRow, created overlay.TokenRow) {
	for _, old := range before {
		differs := tokenLabels(old) != tokenLabels(created) || tokenEphemeral(old) != tokenEphemeral(created)
		if old.Role == created.Role && old.Node != nil && differs {
			c.note("warning: revoked token %s had other settings than the new one (labels %q, ephemeral %q); replace it with `heddle token create`",
				old.ID, tokenLabels(old), tokenEphemeral(old))
		}
	}
}

// parseEphemeral parses --ephemeral, which accepts days, unlike the label that it sets.
func parseEphemeral(_, s string) (time.Duration, error) {
	d, err := duration.Parse(s)
	if err != nil {
		return 0, err
	}
	return overlay.ParseEphemeral(d.String())
}
