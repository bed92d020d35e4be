package main

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

var unknownField = regexp.MustCompile(`invalid request body: json: unknown field "(\w+)"`)

// flagsByField names the flags behind the fields of requests that the previous feature level lacks.
var flagsByField = map[string]string{
	"aliases":     "--alias",
	"dropAliases": "--alias-rm",
	"external":    "--external",
	"closeAfter":  "--close-after",
	"ifRedundant": "--if-redundant",
	"node":        "--label or --ephemeral",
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

// omittedSettings returns a warning if the daemon has dropped the settings that it does not know from the
// managers' definitions. It has then dropped their versions too.
func omittedSettings(ctx context.Context, cl *local.Client, d overlay.Definitions) (warnings []string, _ error) {
	if len(d.Versions) > 0 || len(d.Services) == 0 {
		return nil, nil
	}
	status, err := cl.Status(ctx)
	if err != nil || status.Level < overlay.ServiceNamesLevel {
		return nil, err
	}
	return []string{fmt.Sprintf(
		"this node's daemon (version %s) omits the keys alias, external and close-after of services, so the result may be incomplete; upgrade and restart it, or run the command on a manager",
		status.Version)}, nil
}
