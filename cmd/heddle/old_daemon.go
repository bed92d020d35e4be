package main

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

var unknownField = regexp.MustCompile(`invalid request body: json: unknown field "(\w+)"`)

// flagsByField names the flags behind the fields of requests that the previous feature level lacks.
var flagsByField = map[string]string{
	"aliases":      "--alias",
	"dropAliases":  "--alias-rm",
	"external":     "--external",
	"closeAfter":   "--close-after",
	"ingressNodes": "--ingress-node",
	"ifRedundant":  "--if-redundant",
	"node":         "--label or --ephemeral",
}

// explainUnknownField rewords the error with which an older version rejects a setting. This client
// cannot have misspelled the field.
func explainUnknownField(err error) error {
	if err == nil {
		return nil
	}
	match := unknownField.FindStringSubmatch(err.Error())
	if match == nil {
		return err
	}

	explanation := fmt.Sprintf(
		"the daemon or a manager is older than this client, and does not support %s; upgrade heddle on this node and the managers, and restart their daemons",
		cmp.Or(flagsByField[match[1]], "the setting "+match[1]))
	return overlay.Errorf(overlay.Unsupported, "%s", strings.Replace(err.Error(), match[0], explanation, 1))
}
