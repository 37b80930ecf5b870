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
    SwaggerUIBundle({
      spec,
      domNode: container,
      deepLinking: true,
      displayRequestDuration: true,
      validatorUrl: null,
    });
  } catch (error) {
    container.textContent = `Cannot load ${url}: ${error.message}`;
  }
})();
