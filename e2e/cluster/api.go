//go:build linux

package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"

	"github.com/heddle-net/heddle/e2e/rest"
)

// Stream sends a request to an API endpoint that streams its progress, such as /v1/attach. It
// decodes the result into result, unless that is nil.
func Stream(ctx context.Context, c *rest.Client, path string, body, result any) error {
	last, err := c.Call(ctx, http.MethodPost, path, body)
	if err != nil {
		return err
	}
	var e struct {
		Result json.RawMessage `json:"result"`
		Error  *struct {
			Msg string `json:"error"`
		} `json:"error"`
	}
	if err := json.Unmarshal(last, &e); err != nil {
		return fmt.Errorf("%s: %w in %q", path, err, last)
	}
	if e.Error != nil {
		return errors.New(e.Error.Msg)
	}
	if result == nil {
		return nil
	}
	return json.Unmarshal(e.Result, result)
}
