// Uses the client that openapi-generator has made in this package. The argument is the URL of a node with one command.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
)

var failed = false

func check(what string, isRight bool, details ...any) {
	if !isRight {
		fmt.Fprintln(os.Stderr, what, details)
		failed = true
	}
}

// Decodes a response into `model` after `change` has edited it.
func decodeChanged(response *http.Response, model any, change func(map[string]any)) error {
	var fields map[string]any
	body, _ := io.ReadAll(response.Body)
	if err := json.Unmarshal(body, &fields); err != nil {
		return err
	}
	change(fields)
	body, _ = json.Marshal(fields)
	return json.Unmarshal(body, model)
}

func main() {
	config := NewConfiguration()
	config.Servers = ServerConfigurations{{URL: os.Args[1]}}
	read, ctx := NewAPIClient(config).ReadAPI, context.Background()

	node, _, err := read.Node(ctx).Execute()
	check("the node's report:", err == nil && node.Applied > 0, err)
	_, _, err = read.Cluster(ctx).Execute()
	check("the cluster's report:", err == nil, err)

	page, response, err := read.ReadLog(ctx).After("start").Execute()
	check("the log:", err == nil && len(page.Entries) == 1, err)
	var later LogPage
	err = decodeChanged(response, &later, func(page map[string]any) {
		page["entries"].([]any)[0].(map[string]any)["log_time_ms"] = int64(1) << 40
	})
	check("a log time beyond 32 bits:", err == nil && int64(later.Entries[0].LogTimeMs) == 1<<40, err)

	_, response, err = read.ReadLog(ctx).After("nonsense").Execute()
	problem, _ := err.(*GenericOpenAPIError).Model().(Problem)
	check("an error:", problem.Code == "invalid", err)
	err = decodeChanged(response, &problem, func(problem map[string]any) { problem["code"] = "from_a_later_version" })
	check("an unknown error code:", err == nil && problem.Code == "from_a_later_version", err)
	err = json.Unmarshal([]byte(`{"entries": [], "next": "", "up_to_date": true, "from_a_later_version": 1}`), &later)
	check("an unknown field:", err == nil, err)

	if failed {
		os.Exit(1)
	}
}
