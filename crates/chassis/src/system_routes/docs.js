// Starts Swagger UI. "Try it out" targets the base URL that served the OpenAPI document, which
// includes the path prefix when a gateway is in front of the service.
(async () => {
  const container = document.getElementById("swagger-ui");
  const url = new URL(container.dataset.openapi, location.href);
  try {
    const response = await fetch(url);
    if (!response.ok) throw new Error(`HTTP ${response.status}`);
    const spec = await response.json();
    spec.servers = [{ url: new URL(".", url).href.replace(/\/$/, "") }];
    const methods = ["put", "post", "get", "head", "patch", "delete", "options"];
    const rank = (operation) => methods.indexOf(operation.get("method"));
    const path = (operation) => operation.get("path");
    SwaggerUIBundle({
      spec,
      domNode: container,
      deepLinking: true,
      displayRequestDuration: true,
      operationsSorter: (a, b) => path(a).localeCompare(path(b)) || rank(a) - rank(b),
      validatorUrl: null,
    });
  } catch (error) {
    container.textContent = `Cannot load ${url}: ${error.message}`;
  }
})();
