import "uplot/dist/uPlot.min.css";
import "./style.css";
import { createRoot } from "react-dom/client";
import { App } from "./app";
import { Announcements } from "./forms";
import { applyTheme } from "./theme";

applyTheme();
const root = document.getElementById("root");
if (root !== null) createRoot(root).render(<><App /><Announcements /></>);
