import { AllCommunityModule, ModuleRegistry, createGrid } from "ag-grid-community";
import { app, format, items } from "./shared.jsx";

ModuleRegistry.registerModules([AllCommunityModule]);
app.style.height = "700px";
createGrid(app, {
  rowData: items,
  columnDefs: [{ field: "id" }, { field: "name", cellRenderer: ({ data }) => format(data) }],
});
